using Skein.Core.Chaos;
using Skein.Core.Runs;
using Skein.Hosting.Launching;
using Skein.Hosting.Launching.Hangs;
using Skein.TestKit;

namespace Skein.Hosting.Tests;

[Collection(nameof(RunsAlone))]
[Trait("Platform", "Unix")]
public sealed class LauncherTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-launcher-").FullName;
    private readonly LauncherClock clock = new();

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Each_ranks_output_is_in_its_log()
    {
        var outcome = await Launcher.RunAsync(Job(3, "echo out $RANK; echo err $RANK >&2; echo $SKEIN_RUN_DIR"));
        Assert.Equal((0, null, null), (outcome.ExitCode, outcome.FailedRank, outcome.Failure));
        for (var rank = 0; rank < 3; rank++)
        {
            var lines = File.ReadAllLines(Path.Combine(directory, $"rank-{rank}.log"));
            Assert.Equal(new[] { $"out {rank}", $"err {rank}", directory }.Order(), lines.Order());
            Assert.Equal(lines, outcome.LastLines[rank]);
        }
    }

    [Fact]
    public async Task A_job_that_may_hang_is_looked_into_and_goes_on_without_the_ranks_of_an_earlier_one()
    {
        string[] earlier = [Path.Combine(directory, "rank-1.metrics.jsonl"), Path.Combine(directory, "rank-1.recorder")];
        foreach (string path in earlier) await File.WriteAllTextAsync(path, "old");
        string told = Path.Combine(directory, "told");
        string script = $$"""echo '{"step":1,"loss":1}' >{{directory}}/metrics.jsonl; until [ -e {{told}} ]; do sleep 0.02; done""";
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(1));
        var hangs = new HangOptions(TimeSpan.FromSeconds(10), EndsJob: false, _ => File.WriteAllText(told, ""));
        Task<LaunchOutcome> job = Launcher.RunAsync(Job(1, script) with { Hangs = hangs, Clock = clock }, limit.Token);
        await clock.AdvanceUntilAsync(job);
        Assert.Equal(0, (await job).ExitCode);
        Assert.DoesNotContain(earlier, File.Exists);
    }

    [Fact]
    public async Task Only_the_last_lines_are_remembered_and_all_are_logged()
    {
        var outcome = await Launcher.RunAsync(Job(1, "seq 1000; exit 9"));
        Assert.Equal((9, 0, "rank 0 exited with code 9"), (outcome.ExitCode, outcome.FailedRank, outcome.Failure));
        Assert.Equal(Enumerable.Range(981, 20).Select(i => $"{i}"), outcome.LastLines[0]);
        Assert.Equal(1000, File.ReadLines(Path.Combine(directory, "rank-0.log")).Count());
    }

    [Fact]
    public async Task The_failure_of_the_first_rank_to_fail_is_the_jobs()
    {
        // Rank 1 fails only once rank 0 is told to end.
        string first = $"until [ -e {directory}/ready ]; do sleep 0.05; done; exit 3";
        string second = $"trap 'exit 4' TERM; touch {directory}/ready; while :; do sleep 0.05; done";
        LaunchOptions options = Job(2, $"if [ $RANK = 0 ]; then {first}; else {second}; fi");
        // The default grace period would be a second timer of the same length.
        Task<LaunchOutcome> job = Launcher.RunAsync(options with { Grace = TimeSpan.FromMinutes(1), Clock = clock });
        await clock.ExpireAsync(seconds: 1);
        var outcome = await job.WaitAsync(TimeSpan.FromMinutes(1));
        Assert.Equal((3, 0), (outcome.ExitCode, outcome.FailedRank));
    }

    [Fact]
    public async Task A_survivor_that_is_saving_gets_the_grace_period()
    {
        string write = $"until [ -e {directory}/written ]; do sleep 0.02; done";
        string save = $"trap '' TERM; echo 'Saving ' > $SKEIN_EVENTS_FILE; touch {directory}/began; {write}; touch {directory}/saved";
        string fail = $"until [ -e {directory}/began ]; do sleep 0.05; done; exit 3";
        LaunchOptions job = Job(2, $"if [ $RANK = 0 ]; then {save}; else {fail}; fi");

        Task<LaunchOutcome> running = Launcher.RunAsync(job with { Grace = TimeSpan.FromMinutes(1), Clock = clock });
        // The save takes longer than any other survivor may live.
        await clock.WaitForTimerAsync(seconds: 1);
        await clock.AdvanceUntilAsync(Task.Delay(TimeSpan.FromSeconds(30), clock));
        await File.WriteAllTextAsync(Path.Combine(directory, "written"), "");
        var outcome = await running.WaitAsync(TimeSpan.FromMinutes(1));

        Assert.Equal((3, true), (outcome.ExitCode, File.Exists(Path.Combine(directory, "saved"))));
    }

    [Fact]
    public async Task Cancellation_interrupts()
    {
        using var cancellation = new CancellationTokenSource();
        var job = Launcher.RunAsync(Job(2, $"touch {directory}/ready-$RANK; sleep 600"), cancellation.Token);
        await Poll.UntilAsync(() => Directory.GetFiles(directory, "ready-*").Length >= 2);
        await cancellation.CancelAsync();
        Assert.Equal(130, (await job.WaitAsync(TimeSpan.FromMinutes(1), TestContext.Current.CancellationToken)).ExitCode);
    }

    [Fact]
    public async Task Workers_keep_freed_memory_unless_the_user_says_otherwise()
    {
        var options = Job(1, "echo $MALLOC_MMAP_MAX_ $THP_MEM_ALLOC_ENABLE") with
        {
            Environment = new Dictionary<string, string> { ["THP_MEM_ALLOC_ENABLE"] = "0" },
        };
        Assert.Equal(["0 0"], (await Launcher.RunAsync(options)).LastLines[0]);
    }

    [Fact]
    public async Task A_rank_that_may_be_lost_is_started_again_until_it_ends_well()
    {
        // Rank 1 fails twice; rank 0 stays until it has ended well.
        var (outcome, said) = await RunAndListen(5, $"""
            echo life $RANK
            [ $RANK = 0 ] && while [ ! -e {directory}/well ]; do sleep 0.02; done && exit
            echo >>{directory}/lives
            [ $(wc -l <{directory}/lives) = 3 ] && touch {directory}/well && exit
            exit 7
            """);
        Assert.Equal((0, null, null), (outcome.ExitCode, outcome.FailedRank, outcome.Failure));
        Assert.Equal(
            ["rank 1 exited with code 7, and is started again (1 of 5)", "rank 1 exited with code 7, and is started again (2 of 5)"], said);
        Assert.Equal(["life 1", "life 1", "life 1"], File.ReadAllLines(Path.Combine(directory, "rank-1.log")));
        Assert.Equal(["life 1"], outcome.LastLines[1]);
        Assert.Equal(["life 0"], outcome.LastLines[0]);
    }

    [Fact]
    public async Task When_the_restarts_are_used_up_the_others_go_on()
    {
        var (outcome, said) = await RunAndListen(1, $"""
            [ $RANK = 0 ] && while [ $(cat {directory}/lives | wc -l) != 2 ]; do sleep 0.02; done && exit
            echo >>{directory}/lives
            exit 7
            """);
        Assert.Equal(0, outcome.ExitCode);
        Assert.Equal(["rank 1 exited with code 7, and is started again (1 of 1)", "rank 1 exited with code 7"], said);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Tier", "Full")]
    public async Task Restarts_leave_no_descriptors_behind()
    {
        // The first job opens what stays open anyway.
        await RunAndListen(1, "[ $RANK = 0 ] && exit; exit 7");
        var before = Directory.GetFileSystemEntries("/proc/self/fd").Length;
        var lives = Path.Combine(directory, "lives");
        var (outcome, said) = await RunAndListen(60, $"""
            [ $RANK = 0 ] && while [ ! -e {directory}/well ]; do sleep 0.02; done && exit
            echo >>{lives}
            [ $(wc -l <{lives}) = 61 ] && touch {directory}/well && exit
            exit 7
            """);
        Assert.Equal((0, 60), (outcome.ExitCode, said.Count));
        // A leak would leave two for each restart.
        Assert.InRange(Directory.GetFileSystemEntries("/proc/self/fd").Length - before, -1000, 60);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Without_the_rank_that_the_job_needs_nobody_is_started_again()
    {
        // Joining fails as soon as the launcher has seen rank 0 end, which may be later than the end itself.
        string worker = Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll");
        var (outcome, said) = await RunAndListen(5, $"[ $RANK = 0 ] && exit; dotnet '{worker}' check; exit 7");
        Assert.Equal(0, outcome.ExitCode);
        Assert.Equal(["rank 1 exited with code 7"], said);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Tier", "Full")]
    public async Task A_plan_kills_one_rank_and_stops_the_other_for_a_while()
    {
        // Rank 0 notes the time until it is continued. The stop repeats, because the first may come before its trap.
        var outcome = await Launcher.RunAsync(Job(2, $"""
            if [ $RANK = 0 ]; then
                date +%s%3N
                trap 'continued=yes' CONT
                until [ "$continued" ]; do sleep 0.02; date +%s%3N; done
                date +%s%3N
                exit
            fi
            [ -e {directory}/lived ] && exit
            touch {directory}/lived
            sleep 600
            """) with
        {
            SurvivesLossOf = static rank => rank == 1,
            Restarts = 100,
            Faults = FaultPlan.Parse("kill:every=400ms,rank=1; stop:every=1s,for=500ms,rank=0", 1, 2),
        });
        Assert.Equal((0, null, null), (outcome.ExitCode, outcome.FailedRank, outcome.Failure));
        var times = File.ReadLines(Path.Combine(directory, "rank-0.log")).Select(long.Parse).ToArray();
        Assert.True(times.Zip(times[1..], static (one, next) => next - one).Max() >= 490);
        var faults = File.ReadAllLines(Path.Combine(directory, FaultPlan.LogName));
        Assert.Contains(
            faults, static line => line.EndsWith(@"""fault"":""stop"",""rank"":0,""for_seconds"":0.5}", StringComparison.Ordinal));
        Assert.Contains(faults, static line => line.EndsWith(@"""fault"":""kill"",""rank"":1}", StringComparison.Ordinal));
    }

    [Fact]
    public async Task The_rank_that_the_job_needs_ends_it()
    {
        var (outcome, said) = await RunAndListen(5, "[ $RANK = 0 ] && exit 3; sleep 600");
        Assert.Equal((3, 0), (outcome.ExitCode, outcome.FailedRank));
        Assert.Empty(said);
    }

    [Fact]
    public async Task Numbers_out_of_range_are_refused()
    {
        await Assert.ThrowsAsync<ArgumentOutOfRangeException>(() => Launcher.RunAsync(Job(0, "true")));
        await Assert.ThrowsAsync<ArgumentOutOfRangeException>(() => Launcher.RunAsync(Job(1, "true") with { Nodes = 2, NodeRank = 2 }));
        await Assert.ThrowsAsync<ArgumentOutOfRangeException>(() => Launcher.RunAsync(Job(1, "true") with { Restarts = -1 }));
        await Assert.ThrowsAsync<LaunchException>(() => Launcher.RunAsync(Job(1, "true") with { Nodes = 2 }));
    }

    [Theory]
    [InlineData(1, "exited with code 1")]
    [InlineData(127, "exited with code 127")]
    [InlineData(137, "was ended by signal 9 (SIGKILL)")]
    [InlineData(162, "was ended by signal 34")]
    [InlineData(255, "exited with code 255")]
    public void Exit_codes_in_words(int code, string words) => Assert.Equal(words, Signals.Describe(code));

    /// <summary>A job of two that can do without rank 1, and what was said of losses.</summary>
    private async Task<(LaunchOutcome Outcome, List<string> Said)> RunAndListen(int restarts, string script)
    {
        var said = new List<string>();
        Task<LaunchOutcome> job = Launcher.RunAsync(
            Job(2, script) with { SurvivesLossOf = static rank => rank == 1, Restarts = restarts, LossSurvived = said.Add, Clock = clock });
        await clock.AdvanceUntilAsync(job);
        return (await job, said);
    }

    private LaunchOptions Job(int processes, string script) => new()
    {
        Program = "sh",
        Arguments = ["-c", script],
        ProcessesPerNode = processes,
        RunDirectory = directory,
        Output = LaunchOutput.None,
    };
}
