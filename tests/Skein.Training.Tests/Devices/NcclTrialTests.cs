using Skein.Training.Backends;
using Skein.Training.Backends.Nccl;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>A trial of the stand-in NCCL gives all ranks the same working backend, whatever goes wrong on one of them.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class NcclTrialTests
{
    private const int Ranks = 3;

    private static readonly TensorCallKind[] Kinds =
        [TensorCallKind.AllReduce, TensorCallKind.AllGather, TensorCallKind.ReduceScatter, TensorCallKind.AllToAll, TensorCallKind.Send];

    public NcclTrialTests() => SimulatedGpu.SkipUnlessLoaded();

    [Fact]
    public async Task Passed_trial_sends_later_tensors_through_nccl() =>
        Assert.All(await TryAndSumAsync(static rank => rank), static rank => Assert.Equal((null, true), rank));

    [Theory]
    [InlineData(NcclFault.WrongResult, "self-test failed: AllReduce.*on rank 1")]
    [InlineData(NcclFault.NetworkError, "AllReduce.*failed on rank 1.*injected fault")]
    [InlineData(NcclFault.LateError, "failed on rank 1.*injected fault")]
    [InlineData(NcclFault.Stall, "waited 5 s.*NCCL_P2P_DISABLE=1")]
    public async Task Failed_or_hung_trial_leaves_a_working_host_backend(NcclFault fault, string pattern)
    {
        StandInNccl.FailNextCall(1, fault);

        var ranks = await TryAndSumAsync(static rank => rank, fault == NcclFault.Stall ? TimeSpan.FromSeconds(5) : null);

        (string? problem, bool usesNccl) = Assert.Single(ranks.Distinct());
        Assert.Matches(pattern, problem);
        Assert.False(usesNccl);
    }

    [Fact]
    public async Task Ranks_that_share_a_gpu_unknowingly_stay_on_the_host_backend()
    {
        (string? problem, bool usesNccl) = Assert.Single((await TryAndSumAsync(static _ => 0)).Distinct());

        Assert.Matches("invalid usage.*own GPU", problem);
        Assert.False(usesNccl);
    }

    private static Task<(string? Problem, bool UsesNccl)[]> TryAndSumAsync(Func<int, int> gpuOf, TimeSpan? timeout = null) =>
        RankThreads.Run(Ranks, null, group =>
        {
            int gpu = gpuOf(group.Rank);
            Device device = new SimulatedGpu(gpu).Device;
            string? problem = new NcclTrial(group, device, Kinds).EnableIfPassing();

            long calls = StandInNccl.Calls(gpu);
            using Tensor values = full([4], group.Rank + 1, float32, device);
            TensorBackend.Of(group, device).Run(TensorCall.AllReduce(values));
            NcclBackend.Confirm([group]);
            using Tensor sums = values.cpu();
            Assert.Equal([6, 6, 6, 6], sums.data<float>().ToArray());
            return Task.FromResult((problem, StandInNccl.Calls(gpu) > calls));
        }, RankThreads.Defaults with { Timeout = timeout ?? RankThreads.Defaults.Timeout });
}
