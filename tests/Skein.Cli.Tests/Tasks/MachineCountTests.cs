using Skein.Jobs.Planning;
using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Workloads.Scheduling;

namespace Skein.Cli.Tests.Tasks;

/// <summary>The advice on how many machines a job needs, before it and after it.</summary>
public sealed class MachineCountTests
{
    // On n ranks, the fit takes 20 + 80 / n seconds.
    private static readonly FitCost Serial = new(Steps: 1000, DividedSeconds: 0.08) { RepeatedSeconds = 0.02 };

    [Theory]
    [InlineData(16, 1, 1, "11 machines would train about as fast as these 16…8,000 Mbit/s, 0.1 ms…27.27 s on 11, and 25.00 s on 16")]
    [InlineData(16, 1, 12, "12 machines…26.67 s on 12")]
    [InlineData(64, 8, 1, "3 machines…these 8…23.33 s on 3")]
    [InlineData(16, 1, 13, null)]
    [InlineData(16, 16, 1, null)]
    [InlineData(4, 1, 1, null)]
    public void A_job_that_keeps_all_ranks_is_told_how_many_machines_would_be_as_fast(int workers, int perHost, int fewest, string? note)
    {
        Notice? notice = JudgeTrial(Serial with { FewestRanks = fewest }, workers, perHost);

        if (note is null) Assert.Null(notice);
        else MessageAssert.Names(note, notice!.Text);
    }

    [Fact]
    public void One_machine_is_called_faster_if_the_others_only_add_waiting()
    {
        // Each step sends for about a second.
        Notice? notice = JudgeTrial(Serial with { Bytes = 1e9 }, workers: 4);

        MessageAssert.Names("1 machine would train faster than these 4…100.00 s on 1", notice!.Text);
    }

    [Fact]
    public void No_machine_is_called_spare_if_the_work_divides_or_the_fit_is_short()
    {
        Assert.Null(JudgeTrial(Serial with { RepeatedSeconds = 0 }, workers: 64));
        Assert.Null(JudgeTrial(Serial with { MuonSeconds = 0.02 }, workers: 16));
        Assert.Null(JudgeTrial(Serial with { Steps = 10 }, workers: 16));
    }

    [Theory]
    [InlineData(2, 6, 1, "75 % of the fit: about 1 machine would")]
    [InlineData(3, 5, 1, "about 2 machines would")]
    [InlineData(3, 5, 2, "about 1 machine would")]
    [InlineData(5, 3, 1, "38 % of the fit")]
    [InlineData(7, 1, 1, null)]
    [InlineData(2, 6, 4, null)]
    [InlineData(0.2, 0.6, 1, null)]
    public void Four_workers_that_wait_are_told_so_and_how_many_machines_would_do(double compute, double wait, int perHost, string? note)
    {
        RankUsage[] usage = [.. Enumerable.Range(0, 4).Select(rank => new RankUsage(rank, 0, compute, wait, 0, 0))];

        Notice? notice = CommunicationAdvice.JudgeWaiting(usage, perHost);

        if (note is null) Assert.Null(notice);
        else Assert.Contains(note, notice!.Text);
    }

    [Fact]
    public void Waiting_for_a_slow_worker_is_not_blamed_on_the_network()
    {
        RankUsage[] usage = [new(0, 0, 3, 7, 0, 0), new(1, 0, 3, 7, 0, 0), new(2, 0, 3, 7, 0, 0), new(3, 0, 9, 1, 0, 0)];

        Assert.Null(CommunicationAdvice.JudgeWaiting(usage, workersPerHost: 1));
    }

    [Fact]
    public void A_plan_divides_reading_and_fitting_but_not_the_start()
    {
        Dictionary<string, double> phases = new() { ["start"] = 1, ["prepare"] = 30, ["fit"] = 0, ["score"] = 11.5, ["save"] = 0.5 };
        var cost = new FitCost(Steps: 100, DividedSeconds: 1) { Bytes = 1e6 };
        var alone = new JobOnOneMachine(phases, FitSeconds: 200, cost, RowBytes: 1000, RowBudget: 1000);

        MachinePlan[] plans = [.. ((int[])[1, 4]).Select(count => ScalingPlanner.Predict(count, alone, new(1e7, default)))];

        // 4.2 s to start and place, 1.5 s repeated, a quarter of the other 40 s, 200 s times 1.2 (0.25 + 0.075), and 0.5 s to save.
        Assert.Equal([243, 94.2], plans.Select(static plan => Math.Round(plan.Seconds, 6)));
        Assert.Equal([1, 4], plans.Select(static plan => plan.FitWorkers));
    }

    private static Notice? JudgeTrial(FitCost cost, int workers, int perHost = 1)
    {
        PreparedJob job = Planned.Resolve(new() { Workload = "digits" }, workers);
        return CommunicationAdvice.JudgeTrial(job, workers, cost, new(workers, perHost, Latency: 1e-4, BytesPerSecond: 1e9), rowBytes: 0);
    }
}
