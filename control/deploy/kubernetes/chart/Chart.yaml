apiVersion: v2
name: citius
description: Memory-speed storage layer over S3, HDFS and other storage systems
type: application
version: 0.1.0
appVersion: 0.1.0
