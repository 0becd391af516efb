"""Files of a Citius cluster, read and written at memory speed.

>>> client = citius.connect()                   # doctest: +SKIP
>>> with client.open("/data/x") as file:        # doctest: +SKIP
...     memory = file.map()

Without arguments, `connect` finds the server that `citius local` started. fsspec, and with it pandas, pyarrow, DuckDB, zarr and
dask, open `citius://` URLs once this package is installed.
"""

from citius._citius import FileInfo, Lineage, MappedFile
from citius.client import Client, connect
from citius.file import File

__all__ = ["Client", "File", "FileInfo", "Lineage", "MappedFile", "connect"]
