// Times MPI_Allreduce of float32 sums as skein bench does: after a barrier, each call counts with its slowest rank.
// Usage: mpirun -np N allreduce_mpi LABEL. Rank 0 prints CSV.
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>

static int ascending(const void *left, const void *right) {
    return (*(const double *)left > *(const double *)right) - (*(const double *)left < *(const double *)right);
}

static void measure(const char *label, long bytes, int calls, int rank, int ranks) {
    int count = (int)(bytes / sizeof(float)), warm_up = 2 + calls / 10;
    float *values = aligned_alloc(4096, bytes), *sums = aligned_alloc(4096, bytes);
    double *seconds = calloc(warm_up + calls, sizeof(double));
    for (int i = 0; i < count; i++) values[i] = (float)rank;
    for (int call = 0; call < warm_up + calls; call++) {
        MPI_Barrier(MPI_COMM_WORLD);
        double start = MPI_Wtime();
        MPI_Allreduce(values, sums, count, MPI_FLOAT, MPI_SUM, MPI_COMM_WORLD);
        seconds[call] = MPI_Wtime() - start;
    }
    if (sums[count - 1] != (float)(ranks * (ranks - 1) / 2)) MPI_Abort(MPI_COMM_WORLD, 1);

    double *timed = seconds + warm_up;
    MPI_Allreduce(MPI_IN_PLACE, timed, calls, MPI_DOUBLE, MPI_MAX, MPI_COMM_WORLD);
    qsort(timed, calls, sizeof(double), ascending);
    if (rank == 0) printf("%s,%d,%ld,%d,%.2f,%.2f\n", label, ranks, bytes, calls, timed[calls / 2] * 1e6, timed[0] * 1e6);
    free(values);
    free(sums);
    free(seconds);
}

int main(int argc, char **argv) {
    int rank, ranks;
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);
    const char *label = argc > 1 ? argv[1] : "mpi";
    if (rank == 0) puts("stack,procs,bytes,reps,median_us,min_us");
    measure(label, 4L << 10, 1000, rank, ranks);
    measure(label, 64L << 10, 500, rank, ranks);
    measure(label, 1L << 20, 100, rank, ranks);
    measure(label, 16L << 20, 21, rank, ranks);
    measure(label, 100L << 20, 7, rank, ranks);
    return MPI_Finalize();
}
