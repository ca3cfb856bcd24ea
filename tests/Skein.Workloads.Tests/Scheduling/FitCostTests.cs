using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Tests.Scheduling;

public sealed class FitCostTests
{
    // A step computes for 80 ms, and exchanges 1 MB in 10 hops.
    private static readonly FitCost Cost = new(Steps: 100, DividedSeconds: 0.08) { Hops = 10, Bytes = 1e6 };

    [Fact]
    public void The_time_adds_up_the_steps_the_hops_the_bytes_and_the_move_of_the_rows()
    {
        var cluster = new Cluster(Workers: 4, WorkersPerHost: 1, Latency: 0.001, BytesPerSecond: 1e8);

        // 100 steps of 20 + 10 + 7.5 ms; and of 40 + 10 + 5 ms, after each of two ranks has received 100 MB.
        Assert.Equal(3.75, Cost.PredictSeconds(4, cluster, rowBytes: 200_000_000), 1e-9);
        Assert.Equal(6.5, Cost.PredictSeconds(2, cluster, rowBytes: 200_000_000), 1e-9);
    }

    [Theory]
    [InlineData(1e10, 1e-5, 1, 1, 4)]
    [InlineData(1e7, 1e-5, 1, 1, 1)]
    [InlineData(1e10, 0.01, 1, 1, 1)]
    [InlineData(1e7, 0.01, 2, 1, 2)]
    [InlineData(1e8, 0.001, 1, 1, 4)]
    [InlineData(3e7, 0.001, 1, 1, 4)]
    [InlineData(1.6e7, 0.001, 1, 1, 1)]
    [InlineData(1e8, 0.001, 1, 4, 1)]
    public void A_team_is_as_large_as_pays(double bytesPerSecond, double latency, int perHost, int fits, int expected) =>
        Assert.Equal(expected, (Cost with { Fits = fits }).ChooseTeamSize(new(4, perHost, latency, bytesPerSecond), rowBytes: 0));

    [Theory]
    // Of 10 + 7.5 ms, 12 ms run beside the 20 ms of computation; of 1 + 7.5 ms, all do.
    [InlineData(0.001, 2.55)]
    [InlineData(0.0001, 2)]
    public void Communication_during_the_computation_takes_no_time(double latency, double expected) =>
        Assert.Equal(expected, (Cost with { OverlappingShare = 0.6 }).PredictSeconds(4, new(4, 1, latency, 1e8), rowBytes: 0), 1e-9);

    [Theory]
    // One rank takes 80 ms for a step. Four take 77 ms, 93 ms and 105 ms.
    [InlineData(1.6e7, 4)]
    [InlineData(1.2e7, 4)]
    [InlineData(1e7, 1)]
    public void A_rough_cost_leaves_ranks_out_only_for_a_clear_gain(double bytesPerSecond, int expected) =>
        Assert.Equal(expected, (Cost with { PrefersAllRanks = true }).ChooseTeamSize(new(4, 1, 0.001, bytesPerSecond), rowBytes: 0));

    [Fact]
    public void A_close_choice_between_two_ranks_and_four_uses_four()
    {
        // A small convolutional network: two ranks take 28 ms for a step, and four take 31 ms.
        var cost = new FitCost(Steps: 100, DividedSeconds: 0.045) { RepeatedSeconds = 0.004, Bytes = 1.7e6, OverlappingShare = 0.6 };
        var cluster = new Cluster(Workers: 4, WorkersPerHost: 1, Latency: 0, BytesPerSecond: 56e6);

        Assert.Equal(2, cost.ChooseTeamSize(cluster, rowBytes: 0));
        Assert.Equal(4, (cost with { PrefersAllRanks = true }).ChooseTeamSize(cluster, rowBytes: 0));
    }

    [Fact]
    public void Rows_that_take_longer_to_move_than_to_fit_stay_on_all_ranks() =>
        Assert.Equal(4, Cost.ChooseTeamSize(new(4, 1, Latency: 1e-5, BytesPerSecond: 1e7), rowBytes: 1_000_000_000));

    [Fact]
    public void A_team_has_at_least_the_ranks_that_its_rows_need() =>
        Assert.Equal(3, (Cost with { Passes = 2 }).ChooseTeamSize(new(4, 1, Latency: 0.1, BytesPerSecond: 1e7), rowBytes: 0, fewest: 3));

    [Theory]
    // A step takes 25 ms on 16 ranks, 25.3 ms on 15, and 100 ms on one.
    [InlineData(1)]
    [InlineData(15)]
    public void Rows_do_not_move_to_a_team_that_is_no_faster_than_all_ranks(int fewest)
    {
        var cost = new FitCost(Steps: 1000, DividedSeconds: 0.08) { RepeatedSeconds = 0.02 };

        Assert.Equal(16, cost.ChooseTeamSize(new(16, 1, Latency: 1e-4, BytesPerSecond: 1e9), rowBytes: 1_000_000, fewest));
    }
}
