package org.citius.tables;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import org.apache.iceberg.LockManager;
import org.apache.iceberg.ReachableFileUtil;
import org.apache.iceberg.Schema;
import org.apache.iceberg.Table;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.data.GenericRecord;
import org.apache.iceberg.data.IcebergGenerics;
import org.apache.iceberg.data.Record;
import org.apache.iceberg.data.parquet.GenericParquetWriter;
import org.apache.iceberg.hadoop.HadoopCatalog;
import org.apache.iceberg.io.DataWriter;
import org.apache.iceberg.io.SupportsPrefixOperations;
import org.apache.iceberg.parquet.Parquet;
import org.apache.iceberg.types.Types;

/** Iceberg's Hadoop catalog commits by a rename, and then replaces a hint file. */
final class IcebergTests extends TwoWriters {
    static final Schema SCHEMA = new Schema(Types.NestedField.required(1, "id", Types.LongType.get()));
    private static final TableIdentifier NAME = TableIdentifier.of("numbers");

    private HadoopCatalog catalog() {
        HadoopCatalog catalog = new HadoopCatalog();
        catalog.setConf(conf);
        catalog.initialize("test", Map.of("warehouse", location, "lock-impl", NoLock.class.getName()));
        return catalog;
    }

    @Override
    public void create() {
        catalog().createTable(NAME, SCHEMA);
    }

    @Override
    Callable<?> prepare(long id) throws IOException {
        return prepare(catalog().loadTable(NAME), id);
    }

    static Callable<?> prepare(Table table, long id) throws IOException {
        DataWriter<Record> writer = Parquet.writeData(table.io().newOutputFile(table.location() + "/data/" + id + ".parquet"))
                .forTable(table).createWriterFunc(GenericParquetWriter::create).build();
        try (writer) {
            writer.write(GenericRecord.create(SCHEMA).copy("id", id));
        }
        return Executors.callable(table.newAppend().appendFile(writer.toDataFile())::commit);
    }

    @Override
    public List<Long> read() throws IOException {
        return read(catalog().loadTable(NAME));
    }

    static List<Long> read(Table table) throws IOException {
        List<Long> ids = new ArrayList<>();
        try (var rows = IcebergGenerics.read(table).build()) {
            rows.forEach(row -> ids.add(row.get(0, Long.class)));
        }
        return ids;
    }

    @Override
    long commitCount() {
        return catalog().loadTable(NAME).history().size();
    }

    /** Expires snapshots, and removes orphans as Spark's action does: every listed path that the table does not record. */
    static void maintain(Table table) throws IOException {
        table.rewriteManifests().clusterBy(file -> 0).commit();
        table.expireSnapshots().expireOlderThan(Long.MAX_VALUE).commit();
        Set<String> recorded = new HashSet<>(ReachableFileUtil.metadataFileLocations(table, false));
        recorded.add(ReachableFileUtil.versionHintLocation(table));
        recorded.addAll(ReachableFileUtil.manifestListLocations(table));
        table.currentSnapshot().allManifests(table.io()).forEach(manifest -> recorded.add(manifest.path()));
        try (var tasks = table.newScan().planFiles()) {
            tasks.forEach(task -> recorded.add(task.file().location()));
        }
        String orphan = table.location() + "/data/orphan.parquet";
        table.io().newOutputFile(orphan).create().close();
        List<String> unrecorded = new ArrayList<>();
        ((SupportsPrefixOperations) table.io()).listPrefix(table.location() + "/").forEach(file -> unrecorded.add(file.location()));
        unrecorded.removeAll(recorded);
        assertEquals(List.of(orphan), unrecorded);
        table.io().deleteFile(orphan);
    }

    static final class InAndOutTests extends TableInAndOut<IcebergTests> {
        InAndOutTests() {
            super(new IcebergTests());
        }

        @Override
        protected void maintain() throws IOException {
            IcebergTests.maintain(format.catalog().loadTable(NAME));
        }
    }

    /** By default a lock keeps the writers of one process apart. Without it they depend on the rename, as two processes do. */
    public static final class NoLock implements LockManager {
        @Override
        public void initialize(Map<String, String> properties) {}

        @Override
        public boolean acquire(String entity, String owner) {
            return true;
        }

        @Override
        public boolean release(String entity, String owner) {
            return true;
        }

        @Override
        public void close() {}
    }
}
