using Skein.Core.Memory;
using Skein.Core.Platform;
using Skein.Core.Platform.Linux;
using Skein.Hosting.Launching;
using Skein.TestKit;

namespace Skein.Hosting.Tests;

[Collection(nameof(RunsAlone))]
public sealed class MemoryKillTests : IDisposable
{
    private const int Killed = 137;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-cgroup-").FullName;

    public MemoryKillTests() => Count(4);

    private string Counter => Path.Combine(folder, "counter");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("pods/a/memory.events", "0::/pods/a", "pods/memory.events", "pods/a/memory.events")]
    [InlineData("memory.events", "0::/hidden/a", "memory.events")]
    [InlineData("memory/a/memory.oom_control", "4:memory:/a\n0::/", "memory/memory.oom_control", "memory/a/memory.oom_control")]
    [InlineData(null, "4:cpu:/a", "memory/a/memory.oom_control")]
    public void The_counter_is_that_of_the_innermost_group(string? expected, string membership, params string[] files)
    {
        File.WriteAllText(Path.Combine(folder, "membership"), membership);
        foreach (string path in files.Select(file => Path.Combine(folder, file)))
        {
            Directory.CreateDirectory(Path.GetDirectoryName(path)!);
            File.Copy(Counter, path);
        }

        string? found = new ControlGroups(Path.Combine(folder, "membership"), folder).FindMemoryKillCounter();

        Assert.Equal(expected, found is null ? null : Path.GetRelativePath(folder, found).Replace('\\', '/'));
    }

    [Theory]
    [InlineData(5, "kill -9 $$", true)]
    [InlineData(4, "kill -9 $$", false)]
    [InlineData(5, "exit 3", false)]
    [Trait("Platform", "Unix")]
    public async Task The_launcher_names_memory_only_for_a_kill_that_the_kernel_has_counted(int kills, string end, bool namesMemory)
    {
        LaunchOutcome outcome = await Launcher.RunAsync(new()
        {
            Program = "sh",
            Arguments = ["-c", $"echo oom_kill {kills} >{Counter}; {end}"],
            ProcessesPerNode = 1,
            Output = LaunchOutput.None,
            Counters = new GivenCounter(Counter),
        });

        Assert.Equal(0, outcome.FailedRank);
        Assert.Equal(namesMemory, outcome.Failure!.Contains("ran out of memory", StringComparison.Ordinal));
    }

    [Fact]
    public void A_kill_explains_one_death_and_no_late_one()
    {
        var clock = new TickingClock();
        List<long> expired = [];
        using var kills = new MemoryKills(Counter, expired.Add, clock);

        Count(5);
        clock.Tick();
        Assert.Equal((true, false), (kills.Explains(Killed), kills.Explains(Killed)));

        Count(6);
        clock.Tick();
        clock.Tick();
        Assert.False(kills.Explains(Killed));
        Assert.Equal([4, 4, 5, 6], expired);
    }

    private void Count(int kills) => File.WriteAllText(Counter, $"oom_kill_disable 0\nunder_oom 0\noom_kill {kills}\n");

    private sealed class GivenCounter(string file) : SystemCounters
    {
        public override string FindMemoryKillCounter() => file;
    }

    private sealed class TickingClock : TimeProvider
    {
        public Action Tick { get; private set; } = static () => { };

        public override ITimer CreateTimer(TimerCallback callback, object? state, TimeSpan dueTime, TimeSpan period)
        {
            Tick = () => callback(state);
            return base.CreateTimer(callback, state, Timeout.InfiniteTimeSpan, Timeout.InfiniteTimeSpan);
        }
    }
}
