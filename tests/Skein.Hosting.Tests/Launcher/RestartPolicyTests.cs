using Skein.Collectives;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Hosting.Launching;
using Skein.TestKit;

namespace Skein.Hosting.Tests;

[Trait("Platform", "Unix")]
public sealed class RestartPolicyTests
{
    private const int Killed = 137;

    private static readonly TimeSpan Brief = TimeSpan.FromSeconds(1);

    [Theory]
    [InlineData(1)]
    [InlineData(132)] // SIGILL
    [InlineData(134)] // SIGABRT, as after an unhandled exception
    [InlineData(135)] // SIGBUS
    [InlineData(139)] // SIGSEGV
    [InlineData(255)]
    public void Crashes_count_and_back_off_up_to_a_limit(int code)
    {
        var policy = new RestartPolicy(Job("", restarts: 8));
        Assert.Equal([0.5, 1, 2, 4, 8, 16, 30, 30, null], Delays(policy, code, Brief, 9));
    }

    [Fact]
    public void A_life_of_minutes_resets_the_delay_but_not_the_count()
    {
        var policy = new RestartPolicy(Job("", restarts: 4));
        Assert.Equal([0.5, 1, 0.5, 0.5, null], [.. Delays(policy, 1, Brief, 2), .. Delays(policy, 1, TimeSpan.FromMinutes(59), 3)]);
    }

    [Fact]
    public void A_life_of_an_hour_resets_the_count()
    {
        var policy = new RestartPolicy(Job("", restarts: 3));
        Assert.All(Delays(policy, 1, TimeSpan.FromHours(1), 20), static delay => Assert.Equal(0.5, delay));
        Assert.Equal([1, 2, null], Delays(policy, 1, Brief, 3));
        Assert.Null(new RestartPolicy(Job("", restarts: 0)).Decide(0, 1, TimeSpan.FromDays(1)));
    }

    [Fact]
    public void Kills_are_free_unless_they_keep_following_the_start()
    {
        var policy = new RestartPolicy(Job("", restarts: 1));
        Assert.All(Delays(policy, Killed, TimeSpan.FromMinutes(1), 100), static delay => Assert.Equal(0, delay));
        Assert.Equal([0, 0, 0.5, 1, 2, 4, 8, 16, 30, 30, null], Delays(policy, Killed, Brief, 11));
    }

    [Fact]
    public void The_delay_stays_well_below_the_timeout_of_the_waiting_ranks()
    {
        var policy = new RestartPolicy(Job("", restarts: 9) with { Timeout = TimeSpan.FromSeconds(8) });
        Assert.Equal([0.5, 1, 2, 2], Delays(policy, 1, Brief, 4));
    }

    [Theory]
    [InlineData("ABRT", 134)]
    [InlineData("SEGV", 139)]
    [Trait("Tier", "Full")]
    public async Task A_worker_that_always_crashes_ends_the_job_after_its_restarts(string signal, int code)
    {
        var losses = new List<string>();
        LaunchOutcome outcome = await Launcher.RunAsync(Job($"ulimit -c 0; kill -{signal} $$", 1) with { LossSurvived = losses.Add });
        Assert.Equal((code, 0, 1), (outcome.ExitCode, outcome.FailedRank, losses.Count));
    }

    [Fact]
    public async Task A_job_that_finishes_during_a_back_off_does_not_restart_the_worker()
    {
        string folder = Directory.CreateTempSubdirectory("skein-restart-").FullName, flag = Path.Combine(folder, "crashed");
        try
        {
            LaunchOptions job = Job($"[ $RANK = 1 ] && exit 1; until [ -e {flag} ]; do sleep 0.02; done", restarts: 20);
            LaunchOutcome outcome = await Launcher.RunAsync(job with
            {
                ProcessesPerNode = 2,
                LossSurvived = _ => File.WriteAllText(flag, ""),
            });
            Assert.Equal(0, outcome.ExitCode);
        }
        finally
        {
            Directory.Delete(folder, recursive: true);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_other_ranks_can_learn_of_a_crash_before_its_back_off_ends()
    {
        var clock = new LauncherClock();
        var jobId = new TaskCompletionSource<string>(TaskCreationOptions.RunContinuationsAsynchronously);
        using var stop = new CancellationTokenSource();
        LaunchOptions options = Job("[ $RANK = 1 ] && exit 1; exec sleep 600", restarts: 1) with
        {
            ProcessesPerNode = 2,
            RendezvousHost = "127.0.0.1",
            RendezvousPort = LoopbackPorts.Free(),
            Secret = JobSecret.Generate(),
            Clock = clock,
            Joined = jobId.SetResult,
        };
        Task<LaunchOutcome> job = Launcher.RunAsync(options, stop.Token);
        try
        {
            string id = await jobId.Task.WaitAsync(Ranks.Limit);
            await using TcpStore store = await TcpStore.ConnectAsync("127.0.0.1", options.RendezvousPort, options.Secret, Ranks.Limit);

            // The clock stands still, so no restart reports the crash instead.
            byte[] report = await store.GetAsync(Roster.EndedKey(id, process: 1), Ranks.Limit);

            Assert.Equal("0"u8, report);
            Assert.Null(await store.TryReadAsync(Roster.EndedKey(id, process: 0), CancellationToken.None));
        }
        finally
        {
            await stop.CancelAsync();
            await clock.AdvanceUntilAsync(job);
        }
    }

    private static double?[] Delays(RestartPolicy policy, int code, TimeSpan lifetime, int count) =>
        [.. Enumerable.Range(0, count).Select(_ => policy.Decide(0, code, lifetime)?.Delay.TotalSeconds)];

    private static LaunchOptions Job(string script, int restarts) => new()
    {
        Program = "sh",
        Arguments = ["-c", script],
        ProcessesPerNode = 1,
        Elastic = new ElasticSize(1, 2),
        Restarts = restarts,
        Output = LaunchOutput.None,
    };
}
