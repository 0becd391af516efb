package org.citius.nio;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Calls to the master and requests to the bucket, with the budgets of perf/python/costs.py. */
@Timeout(300)
final class CostTests {
    private static final int FILES = 1000;
    private static final int BACKGROUND_CALLS_PER_SECOND = 16;

    @Test
    void epochOverCachedFilesLeavesMasterAndBucketAlone() throws Exception {
        Path local = Files.createTempDirectory("set");
        long bytes = 0;
        for (int number = 0; number < FILES; number++) {
            bytes += Files.size(Files.writeString(local.resolve("" + number), "" + number));
        }
        Places.run("sh", "-c", "citius -q mount add /lake s3://bucket/lake --sync-interval 1h $S3_OPTIONS"
                + " && citius -q cp -r file:" + local + " /lake/set && citius -q load /lake/set");
        Matcher address = Pattern.compile("\"http\": *\"([^\"]+)").matcher(Places.run("citius", "--json", "cluster"));
        assertTrue(address.find());
        URI metrics = URI.create("http://" + address.group(1) + "/metrics");
        String callsName = "citius_master_rpc_requests_total";
        String requestsName = "citius_mount_other_requests_total{mount=\"/lake\"}";
        // The worker's uploads reach the metrics with its next heartbeat.
        while (counter(metrics, "citius_mount_write_bytes_total{mount=\"/lake\"}") < bytes) {
            Thread.sleep(50);
        }

        long began = System.nanoTime();
        long requests = counter(metrics, requestsName);
        long calls = counter(metrics, callsName);
        List<Path> paths;
        try (Stream<Path> entries = Files.list(Path.of(URI.create("citius:///lake/set")))) {
            paths = entries.toList();
        }
        for (Path path : paths) {
            assertEquals(path.getFileName().toString(), Files.readString(path));
            assertTrue(Files.notExists(path.resolveSibling(path.getFileName() + ".json")));
        }
        calls = counter(metrics, callsName) - calls;
        requests = counter(metrics, requestsName) - requests;
        double background = BACKGROUND_CALLS_PER_SECOND * (System.nanoTime() - began) / 1e9;
        assertEquals(FILES, paths.size());
        assertTrue(calls - background <= 0.02 * FILES && requests <= 3, calls + " calls, " + requests + " requests");
    }

    private static long counter(URI metrics, String name) throws Exception {
        String token = Files.readString(Path.of(System.getenv("CITIUS_HOME"), "token")).trim();
        HttpRequest request = HttpRequest.newBuilder(metrics).header("Authorization", "Bearer " + token).build();
        Stream<String> lines = HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofLines()).body();
        return Long.parseLong(lines.filter(line -> line.startsWith(name + " ")).findFirst().orElseThrow().split(" ")[1]);
    }
}
