// The first rows of a Parquet file, from its footer and the first pages of each column.

import { gunzipSync as gunzip } from "fflate";
import { decompress as unzstd } from "fzstd";
import { parquetMetadataAsync, parquetReadObjects, parquetSchema } from "hyparquet";
import { read } from "../api.js";
import { bytes, plural } from "../format.js";

/** Room for a dictionary and a data page of the sizes that most writers choose. */
const CHUNK_BYTES_MAX = 4n * 1024n ** 2n;
const READ_BYTES_MAX = 64 * 1024 ** 2;
const CELL_CHARACTERS_MAX = 200;

/** Snappy is built into the decoder. */
const compressors = {
  GZIP: (input, length) => gunzip(input, { out: new Uint8Array(length) }),
  ZSTD: (input, length) => unzstd(input, new Uint8Array(length)),
};

const jsonInteger = (value) => (Number.isSafeInteger(Number(value)) ? Number(value) : String(value));

function cellText(value) {
  if (value instanceof Date) return String(value.toJSON());
  if (value instanceof Uint8Array) return bytes(value.length);
  if (typeof value !== "object") return String(value ?? null);
  return JSON.stringify(value, (_, part) => (typeof part === "bigint" ? jsonInteger(part) : part));
}

function boundedFile({ path, length }, signal) {
  let budget = READ_BYTES_MAX;
  return {
    byteLength: length,
    async slice(start, end = length) {
      budget -= end - start;
      if (budget < 0) throw new Error(`A preview reads at most ${bytes(READ_BYTES_MAX)}`);
      return read(path, { start, end }, signal);
    },
  };
}

/** The decoder fetches whole column chunks, which can have hundreds of MiB, but needs only the start of a flat one. */
function shortenChunks(metadata) {
  for (const { meta_data: chunk } of metadata.row_groups.flatMap((group) => group.columns)) {
    if (chunk.total_compressed_size > CHUNK_BYTES_MAX) chunk.total_compressed_size = CHUNK_BYTES_MAX;
  }
}

/** Columns that cannot be decoded within the limits are left out; the note tells how many are shown. */
export async function readHead(source, limits, signal) {
  const file = boundedFile(source, signal);
  const metadata = await parquetMetadataAsync(file);
  shortenChunks(metadata);
  const names = parquetSchema(metadata).children.map((child) => child.element.name);
  const total = Number(metadata.num_rows);
  const rows = Array.from({ length: Math.min(total, limits.rows) }, () => []);
  const columns = [];
  let failure;
  for (const name of names.slice(0, limits.columns)) {
    try {
      const records = await parquetReadObjects({ file, metadata, compressors, columns: [name], rowEnd: rows.length });
      const cells = rows.map((_, index) => cellText(records[index][name]).slice(0, CELL_CHARACTERS_MAX));
      cells.forEach((cell, index) => rows[index].push(cell));
      columns.push(name);
    } catch (error) {
      failure ??= error;
    }
  }
  if (failure && columns.length === 0) throw failure;
  const note = `${rows.length} of ${plural(total, "row")}, ${columns.length} of ${plural(names.length, "column")}`;
  return { columns, rows, note };
}
