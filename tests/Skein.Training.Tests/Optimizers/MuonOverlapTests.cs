using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Replicas on a network send Muon's results while they compute the next ones.</summary>
public sealed class MuonOverlapTests
{
    private const int Matrices = 16, Steps = 6;

    [Theory]
    [InlineData(2, 4, false)]
    [InlineData(3, 100, false)]
    [InlineData(3, 100, true)]
    [InlineData(5, null, false)]
    public void Overlap_keeps_the_bits_of_one_process(int ranks, int? maxGathers, bool isStaged)
    {
        float[] alone = Train(null, Steps);
        Ranks.Run(ranks, TransportKind.Tcp, group =>
        {
            using ForcedStaging? staging = isStaged ? new() : null;
            var replicas = new ReplicaOrthogonalizer(group, _ => { }) { PrefersRepeating = false, MaxGathers = maxGathers };
            Assert.Equal(alone, Train(replicas, Steps));
        }, AsCluster);
    }

    [Fact]
    public void Ranks_with_unequal_threads_make_the_same_all_gathers()
    {
        var weights = new float[2][];
        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            _ = IntraOpThreads.Use(group.Rank + 1);
            weights[group.Rank] = Train(new(group, _ => { }) { PrefersRepeating = false, MaxGathers = 8 }, Steps);
        }, AsCluster);
        Assert.Equal(weights[0], weights[1]);
        Models.AssertClose(Train(null, Steps), weights[0], 1e-4, 1e-5);
    }

    [Fact]
    public void A_rank_computes_all_rounds_before_its_peer_has_sent_a_result()
    {
        const int Rounds = 4;
        using var started = new CountdownEvent(Rounds);
        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            // A rank reports a wait after it has started a round's all-gather.
            Train(new(group, _ => AfterRound(group.Rank)) { MaxGathers = Rounds }, steps: 1);
        }, AsCluster);

        void AfterRound(int rank)
        {
            if (rank == 1) Assert.True(started.Wait(Ranks.JobTimeout));
            else if (!started.IsSet) started.Signal();
        }
    }

    [Fact]
    public void An_error_during_an_all_gather_fails_both_ranks()
    {
        Exception?[] errors = Ranks.Outcomes(
            2, TransportKind.Tcp, static group => Train(new(group, _ => FailOnRank1(group)) { MaxGathers = 4 }, steps: 1), AsCluster);

        Assert.IsAssignableFrom<SkeinException>(errors[0]);
        Assert.IsType<InvalidTimeZoneException>(errors[1]);

        static void FailOnRank1(ProcessGroup group)
        {
            if (group.Rank == 1) throw new InvalidTimeZoneException();
        }
    }

    private static ProcessGroupOptions AsCluster(ProcessGroupOptions options) => options with { StandsForCluster = true };

    private static float[] Train(ReplicaOrthogonalizer? orthogonalizer, int steps)
    {
        using DisposeScope scope = NewDisposeScope();
        Parameter[] weights = [.. Enumerable.Range(0, Matrices).Select(static index => new Parameter(zeros(5 + (index % 3), 7)))];
        using var optimizer = new Muon(weights, [], 0.01, new MuonOptions { GivesThreadsMatrices = true });
        for (int step = 0; step < steps; step++)
        {
            for (int i = 0; i < Matrices; i++) weights[i].grad = MuonTests.CreateValues(weights[i].shape, (step * Matrices) + i);
            optimizer.StepWith(orthogonalizer, null);
        }

        return [.. weights.SelectMany(static weight => weight.data<float>().ToArray())];
    }
}
