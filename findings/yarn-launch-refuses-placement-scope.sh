#!/usr/bin/env bash
# Hadoop 3.4.2: `yarn app -launch` cannot start a service with a placement constraint, however its scope is spelled.
#
# The command reads and writes the scope as "node", and refuses "NODE". The REST API of the ResourceManager, to which it sends the
# service, takes only "NODE". With "node" the command ends with status 56 and an empty error message. This script calls the JSON
# readers of both sides, so it needs no cluster.
#
# Expected: both sides accept one spelling. A constraint is how a service gets at most one container on each node.
# To start such a service, POST it with "NODE" to /app/v1/services.
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
cat >pom.xml <<'POM'
<project>
    <modelVersion>4.0.0</modelVersion>
    <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
    <dependencies>
        <dependency><groupId>org.apache.hadoop</groupId><artifactId>hadoop-yarn-services-api</artifactId><version>3.4.2</version></dependency>
    </dependencies>
</project>
POM
mvn --quiet --batch-mode -DoutputDirectory=jars org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies
cat >Scope.java <<'JAVA'
import com.fasterxml.jackson.databind.exc.InvalidFormatException;
import java.util.concurrent.Callable;
import javax.ws.rs.core.MediaType;
import org.apache.hadoop.yarn.service.api.records.Service;
import org.apache.hadoop.yarn.service.utils.ServiceApiUtil;
import org.apache.hadoop.yarn.webapp.YarnJacksonJaxbJsonProvider;

class Scope {
    static String outcome(Callable<Service> read) throws Exception {
        try {
            read.call();
            return "accepts";
        } catch (InvalidFormatException error) {
            return "refuses";
        }
    }

    public static void main(String[] arguments) throws Exception {
        var server = new YarnJacksonJaxbJsonProvider().locateMapper(Service.class, MediaType.APPLICATION_JSON_TYPE);
        for (String scope : new String[] {"NODE", "node"}) {
            String json = """
                {"components": [{"placement_policy": {"constraints": [{"type": "ANTI_AFFINITY", "scope": "%s"}]}}]}""".formatted(scope);
            System.out.printf("%s: the command %s, the server %s%n", scope,
                outcome(() -> ServiceApiUtil.jsonSerDeser.fromJson(json)), outcome(() -> server.readValue(json, Service.class)));
        }
    }
}
JAVA
java -cp 'jars/*' Scope.java | tee observed
grep -qx 'NODE: the command refuses, the server accepts' observed
grep -qx 'node: the command accepts, the server refuses' observed
