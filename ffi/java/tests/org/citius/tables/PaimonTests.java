package org.citius.tables;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.apache.paimon.catalog.Catalog;
import org.apache.paimon.catalog.CatalogContext;
import org.apache.paimon.catalog.CatalogFactory;
import org.apache.paimon.catalog.Identifier;
import org.apache.paimon.data.GenericRow;
import org.apache.paimon.options.Options;
import org.apache.paimon.schema.Schema;
import org.apache.paimon.table.sink.BatchWriteBuilder;
import org.apache.paimon.table.source.ReadBuilder;
import org.apache.paimon.types.DataTypes;

/** Paimon commits by a rename, and then overwrites a hint file. */
final class PaimonTests extends TwoWriters {
    private static final Identifier NAME = Identifier.create("test", "numbers");

    private final Catalog catalog = CatalogFactory.createCatalog(
            CatalogContext.create(Options.fromMap(Map.of("warehouse", location, "cache-enabled", "false"))));

    @Override
    public void create() throws Exception {
        catalog.createDatabase(NAME.getDatabaseName(), false);
        catalog.createTable(NAME, Schema.newBuilder().column("id", DataTypes.BIGINT()).build(), false);
    }

    @Override
    @SuppressWarnings("try")
    Callable<?> prepare(long id) throws Exception {
        BatchWriteBuilder builder = catalog.getTable(NAME).newBatchWriteBuilder();
        try (var writer = builder.newWrite()) {
            writer.write(GenericRow.of(id));
            var files = writer.prepareCommit();
            return () -> {
                try (var commit = builder.newCommit()) {
                    commit.commit(files);
                }
                return null;
            };
        }
    }

    @Override
    public List<Long> read() throws Exception {
        List<Long> ids = new ArrayList<>();
        ReadBuilder builder = catalog.getTable(NAME).newReadBuilder();
        builder.newRead().createReader(builder.newScan().plan()).forEachRemaining(row -> ids.add(row.getLong(0)));
        return ids;
    }

    @Override
    long commitCount() throws Exception {
        return catalog.getTable(NAME).latestSnapshot().orElseThrow().id();
    }
}
