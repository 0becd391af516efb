package org.citius.tables;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Paths;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.Schema;
import org.apache.iceberg.Table;
import org.apache.iceberg.hadoop.HadoopTables;
import org.apache.iceberg.types.Types;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** An Iceberg table that was used under another form of its path used to lose its metadata to the removal of orphans. */
final class IcebergPathTests {
    private static final Schema SCHEMA = new Schema(Types.NestedField.required(1, "id", Types.LongType.get()));

    private final HadoopTables tables = new HadoopTables(new Configuration());
    private final String name = "/tables/" + UUID.randomUUID();
    private final String other = System.getenv("CITIUS_URI") + name;

    private static void assertRefused(String location, Executable use) {
        Throwable error = assertThrows(RuntimeException.class, use);
        while (error.getCause() != null) {
            error = error.getCause();
        }
        assertTrue(error.getMessage().endsWith("Use the path " + location), error.getMessage());
    }

    @Test
    void tableIsOnlyReadUnderAnotherAddress() {
        String location = "citius://" + name;
        tables.create(SCHEMA, location);
        Table table = tables.load(other);
        assertRefused(table.location(), () -> table.newAppend().commit());
        assertRefused(table.location(), () -> table.io().deleteFile(other + "/metadata/v1.metadata.json"));
        tables.load(location).newAppend().commit();
        assertEquals(1, tables.load(other).history().size());
    }

    /** The removal of orphans would delete through the store's own file system, so only the load can be refused. */
    @Test
    void tableIsNotLoadedUnderAnotherDirectory() {
        String location = "file:" + Paths.get(System.getenv("ROOT_FOLDER"), name);
        tables.create(SCHEMA, location);
        assertRefused(location, () -> tables.load(other));
    }
}
