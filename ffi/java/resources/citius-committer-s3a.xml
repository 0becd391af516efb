<!-- Joins Hadoop's defaults once Citius serves s3a://. Committers.java says why. -->
<configuration>
    <property>
        <name>mapreduce.outputcommitter.factory.scheme.s3a</name>
        <value>org.citius.hadoop.CitiusCommitterFactory</value>
    </property>
</configuration>
