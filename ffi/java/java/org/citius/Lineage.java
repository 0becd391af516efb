package org.citius;

import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import java.util.stream.Collectors;

/** A command whose outputs are recomputed when they are lost, as it was when {@link Lineages} returned it. */
public final class Lineage {
    public final long id;
    /** One of running, checkpointing, memory-only, persisted, lost, recomputing, failed and obsolete. */
    public final String state;
    public final String runner;
    /** How often the command was started. */
    public final long runs;
    /** The end of what the latest run printed; empty in lists. */
    public final String log;
    public final List<String> command;
    public final List<String> inputs;
    public final List<String> outputs;
    /** The records that made the inputs. */
    public final List<Long> parents;
    public final Optional<String> failure;
    /** The time to recompute the outputs if all memory is lost; empty if that may be impossible. */
    public final Optional<Duration> recoveryTime;

    /** {@code ffi/c/src/java/lineage.rs} describes the format. */
    Lineage(ByteBuffer bytes) {
        List<String> scalars = nextList(bytes);
        id = Long.parseLong(scalars.get(0));
        state = scalars.get(1);
        runner = scalars.get(2);
        runs = Long.parseLong(scalars.get(3));
        log = scalars.get(4);
        command = nextList(bytes);
        inputs = nextList(bytes);
        outputs = nextList(bytes);
        parents = nextList(bytes).stream().map(Long::valueOf).collect(Collectors.toUnmodifiableList());
        failure = nextList(bytes).stream().findFirst();
        recoveryTime = nextList(bytes).stream().findFirst().map(Long::valueOf).map(Duration::ofMillis);
    }

    private static List<String> nextList(ByteBuffer bytes) {
        String[] texts = new String[bytes.getInt()];
        for (int i = 0; i < texts.length; i++) {
            byte[] text = new byte[bytes.getInt()];
            bytes.get(text);
            texts[i] = new String(text, StandardCharsets.UTF_8);
        }
        return List.of(texts);
    }

    /** A command to record. Its options and their defaults are those of {@code citius lineage create}. */
    public static final class Spec {
        private final List<String> command;
        private final List<String> inputs = new ArrayList<>();
        private final List<String> outputs = new ArrayList<>();
        private final Map<String, String> environment = new TreeMap<>();
        private String runner = "local";
        private boolean isDeterministic = true;
        private Duration recoveryBound = Duration.ofMinutes(10);
        private Duration timeLimit = Duration.ofHours(1);
        private Duration checkpointDelay = Duration.ZERO;

        public Spec(String... command) {
            this.command = List.of(command);
        }

        /** Adds a path within Citius, such as /data/raw. */
        public Spec input(String path) {
            inputs.add(path);
            return this;
        }

        public Spec output(String path) {
            outputs.add(path);
            return this;
        }

        public Spec env(String name, String value) {
            environment.put(name, value);
            return this;
        }

        public Spec runner(String name) {
            runner = name;
            return this;
        }

        public Spec nonDeterministic() {
            isDeterministic = false;
            return this;
        }

        public Spec recoveryBound(Duration bound) {
            recoveryBound = bound;
            return this;
        }

        public Spec timeLimit(Duration limit) {
            timeLimit = limit;
            return this;
        }

        public Spec checkpointDelay(Duration delay) {
            checkpointDelay = delay;
            return this;
        }

        byte[] encode() throws IOException {
            List<Object> scalars =
                    List.of(runner, isDeterministic, recoveryBound.toMillis(), timeLimit.toMillis(), checkpointDelay.toMillis());
            ByteArrayOutputStream bytes = new ByteArrayOutputStream();
            DataOutputStream out = new DataOutputStream(bytes);
            for (Collection<?> list : List.of(scalars, command, inputs, outputs, environment.keySet(), environment.values())) {
                out.writeInt(list.size());
                for (Object item : list) {
                    byte[] text = item.toString().getBytes(StandardCharsets.UTF_8);
                    out.writeInt(text.length);
                    out.write(text);
                }
            }
            return bytes.toByteArray();
        }
    }
}
