package org.citius.hadoop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.net.URI;
import java.util.List;
import org.citius.Metadata;
import org.junit.jupiter.api.Test;

/** The URIs of every kind of store find their mounts. The suite uris has the stores that tests can run. */
final class StoreUriTests {
    private static final List<Metadata.Mount> MOUNTS = List.of(
            new Metadata.Mount(0, "/", false, "s3://root/", ""),
            new Metadata.Mount(0, "/folder", false, "/data/bucket", ""),
            new Metadata.Mount(0, "/a-copy", true, "s3://bucket/team", ""),
            new Metadata.Mount(0, "/team", false, "s3a://***@bucket/team/", ""),
            new Metadata.Mount(0, "/google", false, "gcs://bucket", ""),
            new Metadata.Mount(0, "/alibaba", false, "oss://bucket/x", ""),
            new Metadata.Mount(0, "/azure", false, "wasbs://box@one.blob.core.windows.net", ""),
            new Metadata.Mount(0, "/hdfs", false, "hdfs://Node/data", ""));

    private static void assertName(String expected, String path) throws IOException {
        URI uri = URI.create(path);
        StoreMounts mounts = new StoreMounts(Route.storeOf(uri.getScheme(), uri.getAuthority()), MOUNTS);
        assertEquals(expected, new Route(mounts, uri.getPath(), false).name, path);
    }

    @Test
    void eachUriHasTheMountOfItsOwnStore() throws IOException {
        assertName("/", "s3a://root/");
        assertName("/teams", "s3a://root/teams");
        assertName(null, "s3a://root/team/a");
        assertName("/team", "s3://bucket/team");
        assertName("/team/a", "s3n://bucket/team/a");
        assertName(null, "s3a://bucket/teams");
        assertName("/google/team/a", "gs://bucket/team/a");
        assertName("/alibaba/a", "oss://bucket/x/a");
        assertName("/azure/a", "abfs://box@one.dfs.core.windows.net/a");
        assertName(null, "abfs://box@two.dfs.core.windows.net/a");
        assertName(null, "abfs://other@one.dfs.core.windows.net/a");
        assertName("/hdfs/a", "hdfs://node:8020/data/a");
        assertName(null, "hdfs://node:9000/data/a");
    }

    @Test
    void bucketsOfOneNameOnTwoServersAreRefusedUntilOneIsMountedUnderThatName() throws IOException {
        Metadata.Mount amazon = new Metadata.Mount(0, "/amazon", false, "s3://b", "");
        Metadata.Mount other = new Metadata.Mount(0, "/other", false, "s3://b/p", "http://other");
        assertThrows(IOException.class, () -> new StoreMounts("s3://b", List.of(amazon, other)));
        Metadata.Mount named = new Metadata.Mount(0, "/b", true, "s3://b", "");
        assertEquals("/amazon/p/k", new Route(new StoreMounts("s3://b", List.of(amazon, other, named)), "/p/k", false).name);
    }
}
