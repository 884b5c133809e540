/* Loaded before a program (LD_PRELOAD): its wall clock, and that of nobody else, is WALL_CLOCK_AHEAD_S seconds ahead, or
 * behind if there are fewer than none. Monotonic clocks stay true, and with them every wait and every timer.
 * With WALL_CLOCK_FILE the seconds are that file's eight bytes instead, which may change while the program runs. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int64_t fixed;
static const volatile int64_t *ahead = &fixed;

__attribute__((constructor)) static void read_ahead(void) {
  const char *said = getenv("WALL_CLOCK_AHEAD_S");
  if (said) fixed = atoll(said);
  const char *name = getenv("WALL_CLOCK_FILE");
  if (!name) return;
  int file = open(name, O_RDONLY);
  ahead = mmap(NULL, sizeof fixed, PROT_READ, MAP_SHARED, file, 0);
  if (ahead == MAP_FAILED) abort();
  close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int failed = (int)syscall(SYS_clock_gettime, clock, now);
  if (!failed && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE || clock == CLOCK_TAI)) now->tv_sec += *ahead;
  return failed;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
  (void)zone;
  struct timespec exact;
  int failed = clock_gettime(CLOCK_REALTIME, &exact);
  now->tv_sec = exact.tv_sec;
  now->tv_usec = exact.tv_nsec / 1000;
  return failed;
}

time_t time(time_t *out) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (out) *out = now.tv_sec;
  return now.tv_sec;
}

/* Its deadline was computed from the clock above, and the kernel compares it with the true one. */
int pthread_cond_timedwait(pthread_cond_t *restrict woken, pthread_mutex_t *restrict held, const struct timespec *restrict until) {
  struct timespec true_time = {until->tv_sec - *ahead, until->tv_nsec};
  return pthread_cond_clockwait(woken, held, CLOCK_REALTIME, &true_time);
}
