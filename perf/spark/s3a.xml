<!-- S3A of the Hadoop that Spark 4 brings. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
    <modelVersion>4.0.0</modelVersion>
    <groupId>org.citius.tests</groupId>
    <artifactId>s3a</artifactId>
    <version>3.5.0</version>
    <dependencies>
        <dependency>
            <groupId>org.apache.hadoop</groupId>
            <artifactId>hadoop-aws</artifactId>
            <version>${project.version}</version>
        </dependency>
    </dependencies>
</project>
