using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;

namespace Skein.Benchmarks.Federated;

/// <summary>
/// Trainings over real processes of which one after the other is killed, at moments that follow from the seed: how many have ended, and
/// with the bits of an undisturbed one.
/// </summary>
internal static class CoordinatorChaos
{
    private const int Clients = 3, Rounds = 40, Port = 17443;
    private static readonly string[] Training = ["--strategy", "fedavgm:0.5", "--local-epochs", "1", "--learning-rate", "0.1", "--json"];

    private static readonly Option<int> Kills = new("--kills") { DefaultValueFactory = static _ => 100 };
    private static readonly Option<int> Seed = new("--seed") { DefaultValueFactory = static _ => 1 };
    private static readonly Option<string?> Shared = new("--state")
    {
        Description = "redis://HOST:PORT or postgres://USER@HOST/DATABASE: each device has a silo of its own then; default: one server",
    };

    public static Command Command()
    {
        var command = new Command("chaos", "Kills a coordinator's processes at random, and compares the models")
        {
            Kills, Seed, Shared, TrainRun.Skein,
        };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        string skein = parsed.GetValue(TrainRun.Skein)!, folder = Directory.CreateTempSubdirectory("skein-chaos-").FullName;
        var random = new Random(parsed.GetValue(Seed));
        var clock = Stopwatch.StartNew();
        int kills = 0, runs = 0, same = 0;
        try
        {
            string expected = ChecksumOf(await ChildProcess.OutputAsync(
                skein,
                [
                    "federated", "simulate", "--clients", $"{Clients}", "--rounds", $"{Rounds}", .. Training, "--run-dir",
                    Path.Combine(folder, "simulated"),
                ],
                cancellationToken));
            for (; kills < parsed.GetValue(Kills); runs++)
            {
                string? shared = parsed.GetValue(Shared) is { } place ? $"{place}/{Guid.NewGuid():N}" : null;
                (string checksum, int killed) = await TrainAsync(
                    skein, Path.Combine(folder, $"{runs}"), shared, random, parsed.GetValue(Kills) - kills, cancellationToken);
                kills += killed;
                if (checksum == expected) same++;
            }
        }
        finally
        {
            Directory.Delete(folder, recursive: true);
        }

        Console.WriteLine("| kills | trainings | with the bits of an undisturbed one | minutes |");
        Console.WriteLine("| --- | --- | --- | --- |");
        Console.WriteLine(FormattableString.Invariant($"| {kills} | {runs} | {same} | {clock.Elapsed.TotalMinutes:0.0} |"));
    }

    private static async Task<(string Checksum, int Kills)> TrainAsync(
        string skein, string folder, string? shared, Random random, int max, CancellationToken cancellationToken)
    {
        // The silos, and the devices.
        int silos = shared is null ? 1 : Clients;
        Process[] running = [.. Enumerable.Range(0, silos + Clients).Select(Start)];
        Task<string> result = running[0].StandardOutput.ReadToEndAsync(cancellationToken);
        int kills = 0;
        try
        {
            while (kills < max)
            {
                await Task.WhenAny(running[0].WaitForExitAsync(cancellationToken), Task.Delay(random.Next(500, 3000), cancellationToken));
                int killed = random.Next(running.Length);
                if (running.Any(static process => process.HasExited)) break;
                running[killed].Kill(entireProcessTree: true);
                await running[killed].WaitForExitAsync(cancellationToken);
                running[killed].Dispose();
                running[killed] = Start(killed);
                if (killed == 0) result = running[0].StandardOutput.ReadToEndAsync(cancellationToken);
                kills++;
            }

            return (ChecksumOf(await result), kills);
        }
        finally
        {
            foreach (Process process in running)
            {
                if (!process.HasExited) process.Kill(entireProcessTree: true);
                process.Dispose();
            }
        }

        Process Start(int place)
        {
            int silo = place % silos;
            string run = Path.Combine(folder, $"run-{silo}"), state = shared ?? Path.Combine(folder, "state");
            string files = shared is null ? state : run, token = Path.Combine(files, "enrolment.token");
            string[] arguments = place < silos
                ?
                [
                    "server", "--listen", $"127.0.0.1:{Port + silo}", "--state", state, "--rounds", $"{Rounds}", "--min-clients",
                    $"{Clients}", .. Training, "--run-dir", run,
                ]
                :
                [
                    "client", "--server", $"https://127.0.0.1:{Port + silo}", "--token-file", token, "--server-certificate",
                    Path.Combine(files, "server.crt"), "--partition", $"{place - silos}/{Clients}", "--state",
                    Path.Combine(folder, $"client-{place}"),
                ];
            // One of several is lost at a time: it has joined the others again when it writes its token.
            DateTime since = shared is not null && place < silos ? DateTime.UtcNow : DateTime.UnixEpoch;
            Process process = ChildProcess.Start(skein, ["federated", .. arguments], redirect: true);
            SpinWait.SpinUntil(() => process.HasExited || File.GetLastWriteTimeUtc(token) > since, TimeSpan.FromMinutes(2));
            return process;
        }
    }

    private static string ChecksumOf(string output) => output.Length == 0
        ? ""
        : JsonElement.Parse(output.TrimEnd().Split('\n')[^1]).GetProperty("parameter_checksum").GetString()!;
}
