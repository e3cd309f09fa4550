// Lets the static binary get random numbers from the kernel where there is no /dev/urandom, as in an empty chroot.
//
// The getrandom crate looks for the function of that name with dlsym, which finds nothing in a static program. The
// linker option --wrap=dlsym sends that call here.

#include <string.h>
#include <sys/random.h>

void *__real_dlsym(void *handle, const char *name);

void *__wrap_dlsym(void *handle, const char *name) {
    return strcmp(name, "getrandom") == 0 ? (void *)getrandom : __real_dlsym(handle, name);
}
