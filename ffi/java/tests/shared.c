// Reads a file of three bytes through each handle that Java lends. See MappingTests.

#include <citius.h>
#include <jni.h>

JNIEXPORT jlong JNICALL Java_org_citius_nio_MappingTests_lastBytesInC(JNIEnv *env, jclass type, jlong client, jlong file, jlong mapping) {
    citius_file *own;
    citius_mapping *view;
    uint8_t read = 0;
    if (citius_open((const citius_client *)client, "/shared-with-c", &own) < 0 || citius_view(own, 2, 9, &view) < 0 ||
        citius_mapping_size(view) != 1 || citius_pread((const citius_file *)file, &read, 1, 2) != 1) {
        return -1;
    }
    jlong digits = 100 * citius_mapping_data(view)[0] + 10 * read + citius_mapping_data((const citius_mapping *)mapping)[2];
    citius_unmap(view);
    citius_close(own);
    return digits;
}
