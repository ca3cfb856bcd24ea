using Skein.Training.Backends.Nccl;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Training.Tests.Devices;

/// <summary>The choice of a rank's GPU, and the remedies when it cannot be used. Needs no GPU.</summary>
public sealed class GpuSetupTests
{
    private const string Srun = "SLURM_PROCID=2 SLURM_STEP_NUM_TASKS=4 SLURM_LOCALID=2";

    [Theory]
    [InlineData("", 4, 0)]
    [InlineData("RANK=7 WORLD_SIZE=8 LOCAL_RANK=3 SKEIN_ELASTIC=1:8 SKEIN_RESTARTS=2", 4, 3)]
    [InlineData("RANK=7 WORLD_SIZE=8 LOCAL_RANK=3", 1, 0)]
    [InlineData("OMPI_COMM_WORLD_RANK=5 OMPI_COMM_WORLD_SIZE=8 OMPI_COMM_WORLD_LOCAL_RANK=1", 4, 1)]
    [InlineData("PMI_RANK=6 PMI_SIZE=8 MPI_LOCALRANKID=2", 4, 2)]
    [InlineData(Srun, 4, 2)]
    [InlineData(Srun + " SLURM_GPUS_PER_TASK=2", 2, 0)]
    [InlineData(Srun + " RANK=9 WORLD_SIZE=16 LOCAL_RANK=1", 4, 1)]
    public void Rank_gets_the_gpu_of_its_launcher(string variables, int visible, int expected) =>
        Assert.Equal(expected, Choose(variables, visible));

    [Theory]
    [InlineData("", 1, 1)]
    [InlineData("RANK=7 WORLD_SIZE=8 LOCAL_RANK=3 LOCAL_WORLD_SIZE=4", 1, 4)]
    [InlineData("RANK=7 WORLD_SIZE=8 LOCAL_RANK=3 LOCAL_WORLD_SIZE=4", 4, 1)]
    [InlineData("RANK=7 WORLD_SIZE=8 LOCAL_RANK=3 LOCAL_WORLD_SIZE=4 SLURM_GPUS_PER_TASK=1", 1, 1)]
    public void The_workers_of_a_host_share_its_only_gpu(string variables, int visible, int expected) =>
        Assert.Equal(expected, RankDevice.CountWorkersOnGpu(visible, Read(variables)));

    [Fact]
    public void More_workers_than_the_gpus_of_a_machine_are_refused() =>
        Assert.Contains("at most 2 workers", Assert.Throws<InvalidOperationException>(static () => Choose(Srun, 2)).Message);

    [Theory]
    [InlineData("3.7", "5.0 or later")]
    [InlineData("6.1", "2.10.0%2Bcu126.zip")]
    [InlineData("12.0", "2.10.0%2Bcu128.zip")]
    public void Card_without_kernels_gets_the_build_that_has_them(string capability, string remedy)
    {
        var card = new GpuCard("Card", Version.Parse(capability));
        var problem = CudaProblem.DescribeFailedKernel("CUDA error: no kernel image is available\nframe #0", 1, card);
        Assert.Equal($"this build of LibTorch has no kernels for cuda:1 (Card, compute capability {capability})", problem.Cause);
        Assert.Contains(remedy, problem.Remedy);
    }

    [Theory]
    [InlineData("invalid device ordinal", true, "--gpus-per-node")]
    [InlineData("failed to extend /dev/shm/nccl-1", true, "--shm-size")]
    [InlineData("invalid usage", false, "its own GPU")]
    [InlineData("unhandled cuda error: Cuda failure 2 'out of memory'", false, "smaller batch")]
    [InlineData("remote process exited or there was a network error", false, "NCCL_SOCKET_IFNAME")]
    public void Nccl_error_gets_the_remedy_for_its_cause(string error, bool isIsolated, string remedy) =>
        Assert.Contains(remedy, NcclAdvice.ForError(error, isIsolated));

    private static int Choose(string variables, int visible) => RankDevice.ChooseIndex(visible, Read(variables));

    private static Func<string, string?> Read(string variables)
    {
        var values = variables.Split(' ').Select(static pair => pair.Split('=')).ToLookup(static pair => pair[0], static pair => pair[^1]);
        return name => values[name].SingleOrDefault();
    }
}
