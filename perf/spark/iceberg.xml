<!-- Iceberg for Spark 3.5. It has no runtime for the Spark 4 of the tests. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
    <modelVersion>4.0.0</modelVersion>
    <groupId>org.citius.tests</groupId>
    <artifactId>iceberg</artifactId>
    <version>1.12.0</version>
    <dependencies>
        <dependency>
            <groupId>org.apache.iceberg</groupId>
            <artifactId>iceberg-spark-runtime-3.5_2.12</artifactId>
            <version>${project.version}</version>
        </dependency>
    </dependencies>
</project>
