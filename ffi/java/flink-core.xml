<!-- The classes of Flink that the plugin is compiled against. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
    <modelVersion>4.0.0</modelVersion>
    <groupId>org.citius.tests</groupId>
    <artifactId>flink-core</artifactId>
    <version>2.3.0</version>
    <dependencies>
        <dependency>
            <groupId>org.apache.flink</groupId>
            <artifactId>flink-core</artifactId>
            <version>${project.version}</version>
        </dependency>
    </dependencies>
</project>
