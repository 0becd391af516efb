package org.citius.tables;

import static io.delta.kernel.internal.util.Utils.singletonCloseableIterator;

import io.delta.kernel.DataWriteContext;
import io.delta.kernel.Operation;
import io.delta.kernel.Table;
import io.delta.kernel.Transaction;
import io.delta.kernel.data.ColumnVector;
import io.delta.kernel.data.FilteredColumnarBatch;
import io.delta.kernel.data.Row;
import io.delta.kernel.defaults.engine.DefaultEngine;
import io.delta.kernel.defaults.internal.data.DefaultColumnarBatch;
import io.delta.kernel.defaults.internal.data.vector.DefaultLongVector;
import io.delta.kernel.engine.Engine;
import io.delta.kernel.internal.InternalScanFileUtils;
import io.delta.kernel.types.LongType;
import io.delta.kernel.types.StructType;
import io.delta.kernel.utils.CloseableIterable;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;

/** Delta Lake commits by a rename of FileContext. */
final class DeltaTests extends TwoWriters {
    private static final StructType SCHEMA = new StructType().add("id", LongType.LONG);

    private final Engine engine = DefaultEngine.create(conf);

    private Table table() {
        return Table.forPath(engine, location);
    }

    @Override
    public void create() {
        table().createTransactionBuilder(engine, "test", Operation.CREATE_TABLE).withSchema(engine, SCHEMA).build(engine)
                .commit(engine, CloseableIterable.emptyIterable());
    }

    @Override
    Callable<?> prepare(long id) throws IOException {
        Transaction transaction = table().createTransactionBuilder(engine, "test", Operation.WRITE).build(engine);
        Row state = transaction.getTransactionState(engine);
        DataWriteContext context = Transaction.getWriteContext(engine, state, Map.of());
        ColumnVector[] columns = {new DefaultLongVector(LongType.LONG, 1, Optional.empty(), new long[] {id})};
        var batch = new FilteredColumnarBatch(new DefaultColumnarBatch(1, SCHEMA, columns), Optional.empty());
        var files = engine.getParquetHandler()
                .writeParquetFiles(context.getTargetDirectory(), singletonCloseableIterator(batch), List.of());
        var actions = CloseableIterable.inMemoryIterable(Transaction.generateAppendActions(engine, state, files, context));
        return () -> {
            // The hooks write Delta's checksums and checkpoints.
            for (var hook : transaction.commit(engine, actions).getPostCommitHooks()) {
                hook.threadSafeInvoke(engine);
            }
            return null;
        };
    }

    @Override
    public List<Long> read() throws IOException {
        List<Long> ids = new ArrayList<>();
        for (var batch : table().getLatestSnapshot(engine).getScanBuilder().build().getScanFiles(engine).toInMemoryList()) {
            var files = batch.getRows().map(InternalScanFileUtils::getAddFileStatus);
            for (var file : engine.getParquetHandler().readParquetFiles(files, SCHEMA, Optional.empty()).toInMemoryList()) {
                file.getData().getRows().forEachRemaining(row -> ids.add(row.getLong(0)));
            }
        }
        return ids;
    }

    @Override
    long commitCount() {
        return table().getLatestSnapshot(engine).getVersion();
    }

    static final class InAndOutTests extends TableInAndOut<DeltaTests> {
        InAndOutTests() {
            super(new DeltaTests());
        }

        /** Writes a checkpoint, and replaces the file that points to the last one. */
        @Override
        protected void maintain() throws IOException {
            format.table().checkpoint(format.engine, format.commitCount());
        }
    }
}
