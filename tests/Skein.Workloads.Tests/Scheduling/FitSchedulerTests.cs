using System.Collections.Concurrent;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Tests.Scheduling;

public sealed class FitSchedulerTests
{
    [Theory]
    [InlineData(3, 1)]
    [InlineData(5, 2)]
    [InlineData(3, 3)]
    public void Each_fit_runs_once_on_one_team_and_all_ranks_get_its_result(int ranks, int teamSize)
    {
        var runs = new int[7];
        Ranks.Run(ranks, TransportKind.InProcess, group =>
        {
            using var teams = FitTeams.Split(group, teamSize);
            ScheduledFit[] fits = [.. runs.Select((_, fit) => new ScheduledFit($"{fit}", slot => CountTeam(fit, slot)))];

            byte[][]? results = new FitScheduler().Complete(new(teams, fits), [.. fits.Select(static fit => fit.Name)], default);

            Assert.Equal(runs.Select((_, fit) => new[] { (byte)fit, (byte)teamSize }), results);
        });

        Assert.All(runs, count => Assert.Equal(teamSize, count));

        byte[] CountTeam(int fit, FitSlot slot)
        {
            Interlocked.Increment(ref runs[fit]);
            Span<int> members = [1];
            slot.Team!.AllReduce(members);
            return [(byte)fit, (byte)members[0]];
        }
    }

    [Theory]
    [InlineData(0.1, 600, 0.025)]
    [InlineData(4, 600, 0.2)]
    [InlineData(3600, 600, 0.5)]
    [InlineData(3600, 1, 0.25)]
    public void Heartbeats_slow_down_during_long_fits_but_stay_within_the_timeout(double sinceResult, double timeout, double expected)
    {
        TimeSpan pause = FitScheduler.ChoosePause(TimeSpan.FromSeconds(sinceResult), TimeSpan.FromSeconds(timeout));

        Assert.Equal(expected, pause.TotalSeconds, 1e-6);
    }

    [Fact]
    public void A_free_rank_takes_all_short_fits_while_another_runs_a_long_one()
    {
        using var shortOnesDone = new CountdownEvent(4);
        Ranks.Run(2, TransportKind.InProcess, group =>
        {
            using var teams = FitTeams.Split(group, 1);
            ScheduledFit[] fits =
            [
                new("long", slot => [(byte)(shortOnesDone.Wait(Ranks.JobTimeout, slot.Stopping) ? 1 : 0)]),
                .. Enumerable.Range(0, 4).Select(fit => new ScheduledFit($"{fit}", _ => [(byte)(shortOnesDone.Signal() ? 1 : 0)])),
            ];

            Assert.Equal([[1]], new FitScheduler().Complete(new(teams, fits), ["long"], default));
        });
    }

    [Fact]
    public void One_cancelled_rank_ends_the_wait_of_all_and_keeps_no_unfinished_result()
    {
        using var stop = new CancellationTokenSource();
        Ranks.Run(2, TransportKind.InProcess, group =>
        {
            using var teams = FitTeams.Split(group, 1);
            var scheduler = new FitScheduler();
            ScheduledFit endless = new("endless", slot =>
            {
                stop.Cancel();
                slot.Stopping.WaitHandle.WaitOne(Ranks.JobTimeout);
                return [0];
            });

            Assert.Null(scheduler.Complete(new(teams, [endless]), ["endless"], group.Rank == 1 ? stop.Token : default));

            scheduler.CancelAll();
            Assert.Null(scheduler.Find("endless"));
        });
    }

    [Fact]
    public void A_lost_rank_costs_only_the_fit_that_it_was_running()
    {
        FitScheduler[] schedulers = [new() { OutlivesGroup = true }, new() { OutlivesGroup = true }, new()];
        ConcurrentDictionary<string, int> runs = [];
        using var allBegun = new CountdownEvent(2);
        using var recovered = new ManualResetEventSlim();
        ScheduledFit[] fits = [CreateFit("first"), CreateFit("second"), CreateFit("lost"), CreateFit("last")];

        Exception?[] failures = Ranks.Outcomes(3, TransportKind.InProcess, Run);
        recovered.Set();
        Ranks.Run(2, TransportKind.InProcess, Run);

        Assert.IsType<PeerLostException>(failures[0]);
        Assert.Equal([1, 1, 2, 1], fits.Select(fit => runs[fit.Name]));

        void Run(ProcessGroup group)
        {
            using var teams = FitTeams.Split(group, 1);
            try
            {
                byte[][]? results = schedulers[group.Rank].Complete(new(teams, fits), [.. fits.Select(static fit => fit.Name)], default);
                Assert.Equal("fsll", string.Concat(results!.Select(static result => (char)result[0])));
            }
            finally
            {
                schedulers[group.Rank].Leave(static () => { });
            }
        }

        ScheduledFit CreateFit(string name) => new(name, slot =>
        {
            bool isFirstRun = runs.AddOrUpdate(name, 1, static (_, count) => count + 1) == 1;
            if (name is "first" or "second" && isFirstRun) allBegun.Signal();
            if (name == "lost" && isFirstRun && allBegun.Wait(Ranks.JobTimeout, slot.Stopping)) throw new IOException("the worker is lost");
            recovered.Wait(Ranks.JobTimeout, slot.Stopping);
            return [(byte)name[0]];
        });
    }
}
