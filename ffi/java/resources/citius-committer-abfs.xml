<!-- Joins Hadoop's defaults once Citius serves abfs://. Committers.java says why. -->
<configuration>
    <property>
        <name>mapreduce.outputcommitter.factory.scheme.abfs</name>
        <value>org.citius.hadoop.CitiusCommitterFactory</value>
    </property>
</configuration>
