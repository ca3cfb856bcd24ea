using System.Net;
using System.Text;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;

namespace Skein.EndToEnd;

/// <summary>
/// Runs <c>skein</c> commands in processes that are reused, because starting .NET and LibTorch takes over a second of CPU time for each
/// rank. The ranks are still separate processes, and communicate as always. Thread-safe.
/// </summary>
internal sealed class WarmWorkers : IDisposable
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(240);

    private readonly WorkerPool pool = new();

    private WarmWorkers() => StandIns = StandInServer.IsSupported ? new(pool) : null;

    /// <summary>The workers of this test process. <see cref="TrainingRuns"/> disposes of them after the last test.</summary>
    public static WarmWorkers Shared { get; } = new();

    /// <summary>Null on a system without stand-ins, which may also lack the server's Unix socket.</summary>
    public StandInServer? StandIns { get; }

    /// <summary>Whether a test is running that lacks the trait <c>Workers=Cold</c>.</summary>
    public static bool AreAllowed =>
        TestContext.Current.Test is { } test && test.Traits.GetValueOrDefault("Workers")?.Contains("Cold") != true;

    /// <summary>Runs the command as the ranks of a job without a launcher, and returns the output of rank 0.</summary>
    /// <exception cref="InvalidOperationException">A rank failed, or took too long.</exception>
    public async Task<string[]> RunAsync(int workers, params string[] arguments)
    {
        var secret = JobSecret.Generate();
        await using TcpStoreServer store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        await using WarmServers? servers = await WarmServers.StartAsync(arguments, secret);
        var ranks = await Task.WhenAll(Enumerable.Range(0, workers).Select(rank => RunCommandAsync(arguments, DescribeRank(rank))));
        if (ranks.All(static rank => rank.ExitCode == 0)) return ranks[0].Output;

        var reports = ranks.Select(static rank => $"exit code {rank.ExitCode}: {string.Join('\n', rank.Output.Concat(rank.Errors))}");
        throw new InvalidOperationException($"{string.Join(' ', arguments)}: {string.Join('\n', reports)}");

        Dictionary<string, string> DescribeRank(int rank)
        {
            if (workers == 1 && servers is null) return [];
            var variables = new Dictionary<string, string>
            {
                ["RANK"] = $"{rank}",
                ["WORLD_SIZE"] = $"{workers}",
                ["LOCAL_RANK"] = $"{rank}",
                ["LOCAL_WORLD_SIZE"] = $"{workers}",
                ["MASTER_ADDR"] = "127.0.0.1",
                ["MASTER_PORT"] = $"{store.Endpoint.Port}",
                ["SKEIN_LAUNCHER_STORE"] = "1",
                ["SKEIN_JOB_SECRET"] = secret.ToHex(),
                ["SKEIN_JOB_ID"] = $"warm-{store.Endpoint.Port}",
            };
            if (servers is not null) variables["SKEIN_COORDINATOR"] = servers.Address;
            return variables;
        }
    }

    /// <summary>Like <see cref="SkeinProcess.RunAsync"/>, for a command that may fail.</summary>
    public Task<(int ExitCode, string[] Output, string[] Errors)> RunAloneAsync(string[] arguments) =>
        RunCommandAsync(arguments, []);

    public void Dispose()
    {
        StandIns?.Dispose();
        pool.Dispose();
    }

    private async Task<(int ExitCode, string[] Output, string[] Errors)> RunCommandAsync(
        string[] arguments, Dictionary<string, string> variables)
    {
        foreach ((string name, string value) in WarmCommand.DefaultVariables) variables.TryAdd(name, value);
        variables[ProcessClaims.TestVariable] = ProcessClaims.CurrentTest;
        var command = new WarmCommand(arguments, Environment.CurrentDirectory, variables);
        using var output = new MemoryStream();
        using var errors = new MemoryStream();
        WarmWorker worker = await pool.TakeAsync(command.Role);
        try
        {
            int code = await worker.RunAsync(command, output, errors).WaitAsync(Patience);
            return (code, ReadLines(output), ReadLines(errors));
        }
        catch (TimeoutException)
        {
            worker.Signal(SkeinProcess.Kill);
            throw new InvalidOperationException($"{string.Join(' ', arguments)} timed out: {string.Join('\n', ReadLines(errors))}");
        }
        finally
        {
            pool.Return(command.Role, worker);
        }
    }

    private static string[] ReadLines(MemoryStream text) =>
        Encoding.UTF8.GetString(text.ToArray()).Split([Environment.NewLine, "\n"], StringSplitOptions.RemoveEmptyEntries);
}
