package org.citius.tables;

import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.citius.stores.InAndOut;

/** Takes the steps of a format from its test with two writers. */
abstract class TableInAndOut<T extends TwoWriters> extends InAndOut {
    final T format;

    TableInAndOut(T format) {
        this.format = format;
    }

    @Override
    protected void start(String location, Configuration settings) {
        format.at(location, settings);
    }

    @Override
    protected void create() throws Exception {
        format.create();
    }

    @Override
    protected void append(long id) throws Exception {
        format.append(id);
    }

    @Override
    protected List<Long> read() throws Exception {
        return format.read();
    }
}
