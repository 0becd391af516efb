/**
 * The Java API of Citius, which needs no Hadoop. {@link org.citius.CitiusFileSystemProvider} lets {@link java.nio.file.Files}
 * work on {@code citius:///} paths, and {@link org.citius.Citius} adds mapped memory, the cache and lineage.
 */
package org.citius;
