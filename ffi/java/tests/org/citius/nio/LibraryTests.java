package org.citius.nio;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.lucene.document.Field;
import org.apache.lucene.document.TextField;
import org.apache.lucene.index.DirectoryReader;
import org.apache.lucene.index.IndexWriter;
import org.apache.lucene.index.IndexWriterConfig;
import org.apache.lucene.index.Term;
import org.apache.lucene.search.IndexSearcher;
import org.apache.lucene.search.TermQuery;
import org.apache.lucene.store.Directory;
import org.apache.lucene.store.NIOFSDirectory;
import org.apache.lucene.store.SimpleFSLockFactory;
import org.apache.parquet.ParquetReadOptions;
import org.apache.parquet.column.page.PageReadStore;
import org.apache.parquet.conf.PlainParquetConfiguration;
import org.apache.parquet.example.data.Group;
import org.apache.parquet.example.data.simple.SimpleGroup;
import org.apache.parquet.example.data.simple.convert.GroupRecordConverter;
import org.apache.parquet.hadoop.ParquetFileReader;
import org.apache.parquet.hadoop.ParquetWriter;
import org.apache.parquet.hadoop.example.ExampleParquetWriter;
import org.apache.parquet.io.ColumnIOFactory;
import org.apache.parquet.io.LocalInputFile;
import org.apache.parquet.io.LocalOutputFile;
import org.apache.parquet.io.RecordReader;
import org.apache.parquet.schema.MessageType;
import org.apache.parquet.schema.MessageTypeParser;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Libraries that take a Path, unchanged. */
@Timeout(300)
final class LibraryTests {
    private static final int ROWS = 50_000;

    @ParameterizedTest
    @ValueSource(strings = {"/", "/bucket"})
    void parquetWritesAndReads(String mount) throws IOException {
        Path path = Places.directoryIn(mount).resolve("table.parquet");
        MessageType schema = MessageTypeParser.parseMessageType("message row { required int64 id; }");
        // The second round must not get the copy of the first.
        for (long factor = 1; factor <= 2; factor++) {
            Files.deleteIfExists(path);
            try (ParquetWriter<Group> writer = ExampleParquetWriter.builder(new LocalOutputFile(path))
                    .withConf(new PlainParquetConfiguration()).withType(schema).withRowGroupSize(64L << 10).build()) {
                for (long id = 1; id <= ROWS; id++) {
                    writer.write(new SimpleGroup(schema).append("id", id * factor));
                }
            }
            long sum = 0;
            ParquetReadOptions options = ParquetReadOptions.builder(new PlainParquetConfiguration()).build();
            try (ParquetFileReader reader = ParquetFileReader.open(new LocalInputFile(path), options)) {
                for (PageReadStore pages; (pages = reader.readNextRowGroup()) != null;) {
                    RecordReader<Group> rows = new ColumnIOFactory().getColumnIO(schema).getRecordReader(pages, new GroupRecordConverter(schema));
                    for (long row = 0; row < pages.getRowCount(); row++) {
                        sum += rows.read().getLong("id", 0);
                    }
                }
            }
            assertEquals(factor * ROWS * (ROWS + 1) / 2, sum);
        }
        assertThrows(UnsupportedOperationException.class, path::toFile);
    }

    @ParameterizedTest
    @ValueSource(strings = {"/", "/bucket"})
    void zipFileSystemCreatesAndUpdatesAnArchive(String mount) throws IOException {
        Path path = Places.directoryIn(mount).resolve("archive.zip");
        for (int length : List.of(10, 3_000_000)) {
            try (FileSystem zip = FileSystems.newFileSystem(path, Map.of("create", "true"))) {
                Files.write(zip.getPath("entry-" + length), Places.noise(length));
            }
        }
        try (FileSystem zip = FileSystems.newFileSystem(path); Stream<Path> beside = Files.list(path.getParent())) {
            assertArrayEquals(Places.noise(10), Files.readAllBytes(zip.getPath("entry-10")));
            assertArrayEquals(Places.noise(3_000_000), Files.readAllBytes(zip.getPath("entry-3000000")));
            assertEquals(List.of(path), beside.toList());
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"/", "/bucket"})
    void luceneIndexesMergesAndSearches(String mount) throws IOException {
        try (Directory index = new NIOFSDirectory(Places.directoryIn(mount), SimpleFSLockFactory.INSTANCE)) {
            try (IndexWriter writer = new IndexWriter(index, new IndexWriterConfig())) {
                for (int number = 1; number <= 3000; number++) {
                    writer.addDocument(List.of(new TextField("text", number % 3 == 0 ? "fizz" : "other " + number, Field.Store.YES)));
                    if (number % 1000 == 0) {
                        writer.commit();
                    }
                }
                writer.forceMerge(1);
            }
            try (DirectoryReader reader = DirectoryReader.open(index)) {
                assertEquals(1000, new IndexSearcher(reader).count(new TermQuery(new Term("text", "fizz"))));
            }
        }
    }
}
