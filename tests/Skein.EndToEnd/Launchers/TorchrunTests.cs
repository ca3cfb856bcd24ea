using System.Net;
using System.Net.Sockets;
using Skein.Collectives.Recording;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Ranks in the environment that torchrun gives them, while its own store holds their port.</summary>
[Trait("Part", "clusters")]
[Trait("Workers", "Cold")]
public sealed class TorchrunTests : IDisposable
{
    private static readonly string Worker = Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll");

    private readonly string home = Directory.CreateTempSubdirectory("skein-torchrun-").FullName;
    private readonly TcpListener agent = new(IPAddress.Loopback, 0);

    public TorchrunTests() => agent.Start();

    public void Dispose()
    {
        agent.Dispose();
        Directory.Delete(home, recursive: true);
    }

    [Fact]
    public async Task Ranks_of_one_host_meet_without_a_secret_and_leave_nothing_readable_behind()
    {
        await using var second = Rank(1, 2, "check");
        await using var first = Rank(0, 2, "check");
        Assert.Equal(0, await first.ExitAsync());
        Assert.Equal(0, await second.ExitAsync());
        Assert.Equal(["joined", "checked shm"], first.Output);
        Assert.Empty(Directory.GetFiles(home, "*", SearchOption.AllDirectories));
    }

    [Fact]
    public async Task A_job_meets_past_the_file_of_one_that_was_killed()
    {
        await using (var killed = Rank(0, 2, "check"))
        {
            await Poll.UntilAsync(() => Directory.GetFiles(home, new string('?', 32), SearchOption.AllDirectories).Length > 0);
            killed.Signal(SkeinProcess.Kill);
            await killed.ExitAsync();
        }

        await using var second = Rank(1, 2, "check");
        await using var first = Rank(0, 2, "check");
        Assert.Equal((0, 0), (await first.ExitAsync(), await second.ExitAsync()));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_run_directory_has_the_flight_recorders_and_is_one_jobs()
    {
        var run = Path.Combine(home, "run");
        string[] train = [SkeinProcess.Program, "train", "digits", "--epochs", "1000000", "--run-dir", run];
        await using var first = Start("first", 0, 2, train);
        await using var second = Start("first", 1, 2, train);
        await TrainingResult.FirstStepAsync(run);

        await using (var late = Start("second", 0, 2, train))
        await using (var other = Start("second", 1, 2, train))
        {
            Assert.Equal((1, 1), (await late.ExitAsync(), await other.ExitAsync()));
            Assert.StartsWith(
                $"skein: the run directory {run} is in use by a running job", late.Errors[^1], StringComparison.Ordinal);
            Assert.Contains("rank 0", other.Errors[^1], StringComparison.Ordinal);
        }

        first.Signal(SkeinProcess.Kill);
        Assert.Equal(1, await second.ExitAsync());
        // The refused job's ranks have left them alone.
        Assert.All(
            FlightRecording.ReadAll(run), static rank => Assert.Contains(rank.Entries, static call => call.Collective == "AllReduce"));
    }

    [Fact]
    public async Task Without_a_port_a_rank_says_so_at_once()
    {
        await using var rank = SkeinProcess.StartProgram(
            "dotnet", [("RANK", "1"), ("WORLD_SIZE", "2"), ("SKEIN_JOB_SECRET", SkeinProcess.Secret(7))], Worker, "check");
        Assert.Equal(1, await rank.ExitAsync(TimeSpan.FromSeconds(20)));
        Assert.StartsWith(
            "RendezvousException: rank 1 of 2 has no MASTER_PORT: set MASTER_ADDR and MASTER_PORT", Assert.Single(rank.Errors),
            StringComparison.Ordinal);
    }

    private SkeinProcess Rank(int rank, int size, params string[] scenario) => Start("none", rank, size, [Worker, .. scenario]);

    private SkeinProcess Start(string id, int rank, int size, params string[] program) => SkeinProcess.StartProgram(
        "dotnet",
        [
            ("RANK", $"{rank}"), ("WORLD_SIZE", $"{size}"), ("LOCAL_RANK", $"{rank}"), ("LOCAL_WORLD_SIZE", $"{size}"),
            ("MASTER_ADDR", "localhost"),
            ("MASTER_PORT", $"{((IPEndPoint)agent.LocalEndpoint).Port}"), ("TORCHELASTIC_USE_AGENT_STORE", "True"),
            ("TORCHELASTIC_RUN_ID", id),
            ("TORCHELASTIC_RESTART_COUNT", "0"), ("SKEIN_TIMEOUT_SECONDS", "60"), ("XDG_DATA_HOME", home),
        ],
        program);
}
