using System.Collections.Concurrent;
using System.Diagnostics;
using System.Globalization;
using System.Net;
using System.Text.Json;
using Skein.Collectives.Rendezvous;

namespace Skein.EndToEnd;

/// <summary>
/// Processes that run one <c>skein</c> command after the other. To start .NET and LibTorch takes a second of a processor, which a job of
/// four workers would pay four times; between real processes as between these, the ranks meet and talk as always. Who tests how a process
/// starts, ends or dies uses <see cref="SkeinProcess"/>. Thread-safe.
/// </summary>
internal sealed class WarmWorkers : IDisposable
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(120);

    // A stack, because the processes that were used last have compiled the most.
    private readonly ConcurrentStack<Process> idle = new();

    /// <summary>Runs the command as so many ranks of a job, or as no job's where it is one, and returns what rank 0 wrote.</summary>
    /// <exception cref="InvalidOperationException">A rank failed, or took too long: what all have said.</exception>
    public async Task<string[]> RunAsync(int workers, params string[] arguments)
    {
        var secret = JobSecret.Generate();
        await using TcpStoreServer store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        await using WarmServers? servers = await WarmServers.StartAsync(arguments, secret);
        Process[] processes = [.. Enumerable.Range(0, workers).Select(_ => Take())];
        Answer?[] answers = await Task.WhenAll(processes.Select((process, rank) =>
            AskAsync(process, new Request(Place(rank, workers, store.Endpoint.Port, secret, servers?.Address), arguments))));
        if (answers.All(static answer => answer?.Code == 0))
        {
            foreach (Process process in processes) idle.Push(process);
            return Lines(answers[0]!.Output);
        }

        foreach (Process process in processes) End(process);
        throw new InvalidOperationException(
            $"{string.Join(' ', arguments)}: {string.Join('\n', answers.Select(static answer => answer?.ToString() ?? "no answer"))}");
    }

    /// <summary>Like <see cref="SkeinProcess.RunAsync"/>, for a command that starts no other process and may fail.</summary>
    public async Task<(int ExitCode, string[] Output, string[] Errors)> RunAloneAsync(string[] arguments)
    {
        Process process = Take();
        Answer? answer = await AskAsync(process, new Request(Place(0, 1, 0, JobSecret.Generate(), null), arguments));
        if (answer?.Code == 0) idle.Push(process);
        else End(process);
        Assert.True(answer is not null, $"{string.Join(' ', arguments)}: no answer");
        return (answer.Code, Lines(answer.Output), Lines(answer.Errors));
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        while (idle.TryPop(out Process? process)) End(process);
    }

    private Process Take() => idle.TryPop(out Process? process) ? process : Start();

    private static string[] Lines(string text) => text.Split('\n', StringSplitOptions.RemoveEmptyEntries);

    private static Process Start()
    {
        string program = SkeinProcess.Program, settings = Path.ChangeExtension(program, null);
        var start = new ProcessStartInfo(
            "dotnet",
            [
                "exec", "--runtimeconfig", $"{settings}.runtimeconfig.json", "--depsfile", $"{settings}.deps.json",
                Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll"), "commands", program,
            ])
        {
            RedirectStandardInput = true,
            RedirectStandardOutput = true,
        };
        SkeinProcess.Prepare(start);
        return Process.Start(start)!;
    }

    private static Dictionary<string, string?> Place(int rank, int workers, int port, JobSecret secret, string? coordinator)
    {
        var values = new Dictionary<string, string?>
        {
            ["RANK"] = Number(rank),
            ["WORLD_SIZE"] = Number(workers),
            ["LOCAL_RANK"] = Number(rank),
            ["LOCAL_WORLD_SIZE"] = Number(workers),
            ["MASTER_ADDR"] = "127.0.0.1",
            ["MASTER_PORT"] = Number(port),
            ["SKEIN_LAUNCHER_STORE"] = "1",
            ["SKEIN_JOB_SECRET"] = secret.ToHex(),
            ["SKEIN_JOB_ID"] = $"warm-{port}",
            ["SKEIN_COORDINATOR"] = coordinator,
        };
        // Alone it is no rank; the job before may have left these.
        return workers > 1 || coordinator is not null ? values : values.ToDictionary(static pair => pair.Key, static string? (_) => null);

        static string Number(int value) => value.ToString(CultureInfo.InvariantCulture);
    }

    private static async Task<Answer?> AskAsync(Process process, Request request)
    {
        await process.StandardInput.WriteLineAsync(JsonSerializer.Serialize(request));
        await process.StandardInput.FlushAsync();
        using var limit = new CancellationTokenSource(Patience);
        try
        {
            string? answer = await process.StandardOutput.ReadLineAsync(limit.Token);
            return answer is null ? null : JsonSerializer.Deserialize<Answer>(answer);
        }
        catch (OperationCanceledException)
        {
            return null;
        }
    }

    private static void End(Process process)
    {
        process.Kill();
        process.WaitForExit();
        process.Dispose();
    }

    private sealed record Request(Dictionary<string, string?> Environment, string[] Arguments);

    private sealed record Answer(int Code, string Output, string Errors);
}
