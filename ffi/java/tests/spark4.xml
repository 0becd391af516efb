<!-- Spark 4, with the Hadoop that it brings. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
    <modelVersion>4.0.0</modelVersion>
    <groupId>org.citius.tests</groupId>
    <artifactId>spark</artifactId>
    <version>4.3.0</version>
    <dependencies>
        <dependency>
            <groupId>org.apache.spark</groupId>
            <artifactId>spark-sql_2.13</artifactId>
            <version>${project.version}</version>
        </dependency>
    </dependencies>
</project>
