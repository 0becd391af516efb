<!-- The jar of Citius. ffi/java/build runs Maven on it, after cargo has built the native library. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
    <modelVersion>4.0.0</modelVersion>
    <groupId>org.citius</groupId>
    <artifactId>citius</artifactId>
    <version>0.2.0</version>
    <name>Citius</name>
    <description>The Java API of Citius, and its file systems for Hadoop and Flink</description>
    <licenses>
        <license><name>Apache-2.0</name></license>
    </licenses>

    <properties>
        <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
        <!-- The oldest Java that Hadoop 3.3 and Spark 3.5 still run on, without Java 8. -->
        <maven.compiler.release>11</maven.compiler.release>
        <!-- Holds resources/META-INF/native/linux-ARCH/libcitius.so, and gets the results. -->
        <citius.build>${project.basedir}/../../target/java</citius.build>
    </properties>

    <dependencies>
        <dependency>
            <groupId>org.apache.hadoop</groupId>
            <artifactId>hadoop-common</artifactId>
            <version>3.5.0</version>
            <scope>provided</scope>
        </dependency>
        <dependency>
            <groupId>org.apache.hadoop</groupId>
            <artifactId>hadoop-mapreduce-client-core</artifactId>
            <version>3.5.0</version>
            <scope>provided</scope>
        </dependency>
        <dependency>
            <groupId>org.apache.flink</groupId>
            <artifactId>flink-core</artifactId>
            <version>2.3.0</version>
            <scope>provided</scope>
        </dependency>
    </dependencies>

    <build>
        <directory>${citius.build}</directory>
        <finalName>citius</finalName>
        <sourceDirectory>java</sourceDirectory>
        <resources>
            <resource><directory>resources</directory></resource>
            <resource><directory>${citius.build}/resources</directory></resource>
        </resources>
        <plugins>
            <plugin>
                <artifactId>maven-enforcer-plugin</artifactId>
                <version>3.7.0</version>
                <executions>
                    <execution>
                        <goals><goal>enforce</goal></goals>
                        <configuration>
                            <rules>
                                <requireJavaVersion><version>25</version></requireJavaVersion>
                                <requireMavenVersion><version>3.10</version></requireMavenVersion>
                            </rules>
                        </configuration>
                    </execution>
                </executions>
            </plugin>
            <plugin>
                <artifactId>maven-resources-plugin</artifactId>
                <version>3.5.0</version>
            </plugin>
            <plugin>
                <artifactId>maven-compiler-plugin</artifactId>
                <version>3.16.0</version>
                <configuration>
                    <!-- Hadoop's own classes need a newer Java than these, about which javac would warn. -->
                    <compilerArgs><arg>-Xlint:all,-classfile,-options,-path</arg><arg>-Werror</arg></compilerArgs>
                </configuration>
            </plugin>
            <plugin>
                <artifactId>maven-surefire-plugin</artifactId>
                <version>3.7.0</version>
                <!-- The tests need clusters: ffi/java/test runs them. -->
                <executions><execution><id>default-test</id><phase>none</phase></execution></executions>
            </plugin>
            <plugin>
                <artifactId>maven-jar-plugin</artifactId>
                <version>3.5.1</version>
            </plugin>
            <plugin>
                <artifactId>maven-source-plugin</artifactId>
                <version>3.5.0</version>
                <configuration><excludeResources>true</excludeResources></configuration>
                <executions><execution><goals><goal>jar-no-fork</goal></goals></execution></executions>
            </plugin>
            <plugin>
                <artifactId>maven-javadoc-plugin</artifactId>
                <version>3.12.0</version>
                <configuration>
                    <doclint>all,-missing</doclint>
                    <detectOfflineLinks>false</detectOfflineLinks>
                    <excludePackageNames>org.citius.hadoop</excludePackageNames>
                </configuration>
                <executions><execution><goals><goal>jar</goal></goals></execution></executions>
            </plugin>
        </plugins>
    </build>
</project>
