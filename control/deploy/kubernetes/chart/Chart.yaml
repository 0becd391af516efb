apiVersion: v2
name: citius
description: Memory-speed storage layer over S3, HDFS and other storage systems
type: application
version: 0.2.0
appVersion: 0.2.0
