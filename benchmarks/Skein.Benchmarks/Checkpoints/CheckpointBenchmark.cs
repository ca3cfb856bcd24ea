using System.CommandLine;
using System.Globalization;

namespace Skein.Benchmarks.Checkpoints;

/// <summary>
/// Saving and loading of 400 MB with two ranks, beside torch, raw writes and dd on the same disk. Rounds alternate all of them, and ratios
/// are taken within a round.
/// </summary>
/// <remarks>
/// The peer is <c>checkpoint_torch.py</c>, which prints CSV with the columns what, round, seconds, GBps. It empties the system's cache, so
/// it needs root.
/// </remarks>
internal static class CheckpointBenchmark
{
    private const int Layers = 8;
    private static readonly Argument<string> Peers = new("peers") { Description = "The folder of checkpoint_torch.py" };
    private static readonly Option<string> Folder = new("--dir")
    {
        DefaultValueFactory = static _ => Path.GetTempPath(),
        Description = "A folder on the disk that is to be measured",
    };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 5 };
    private static readonly Option<int> Saves = new("--saves")
    {
        DefaultValueFactory = static _ => 3,
        Description = "Checkpoints of each kind in a round, of which the median counts",
    };
    private static readonly Option<string> Python = new("--python")
    {
        DefaultValueFactory = static _ => "/usr/bin/python3",
        Description = "A Python with torch",
    };

    public static Command Command()
    {
        var command = new Command("checkpoint", "Saving and loading 400 MB beside torch, raw writes and dd")
        {
            Peers, Folder, Rounds, Saves, Python,
        };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        string folder = Path.Combine(Path.GetFullPath(parsed.GetValue(Folder)!), $"skein-checkpoints-{Environment.ProcessId}");
        Directory.CreateDirectory(folder);
        string script = Path.Combine(parsed.GetValue(Peers)!, "checkpoint_torch.py");
        var rounds = new List<Round>();
        try
        {
            for (int round = 1; round <= parsed.GetValue(Rounds); round++)
            {
                Console.Error.WriteLine($"round {round}");
                string csv = await ChildProcess.OutputAsync(
                    parsed.GetValue(Python)!, [script, "--dir", folder, "--rounds", "1"], cancellationToken);
                var save = new CheckpointWork(Path.Combine(folder, "saved"), Layers, parsed.GetValue(Saves));
                CheckpointTimes saved = await RunAsync(save, 2);
                // By turns first: the second job gets memory that has just been in use, which a virtual machine gives sooner.
                int[] order = round % 2 == 0 ? [2, 3] : [3, 2];
                var loads = new Dictionary<int, CheckpointTimes>();
                foreach (int ranks in order) loads[ranks] = await RunAsync(save with { Saves = 0 }, ranks);
                rounds.Add(new Round(PeerRates(csv), saved, loads[2], loads[3]));
                Directory.Delete(save.Directory, recursive: true);
            }
        }
        finally
        {
            Directory.Delete(folder, recursive: true);
        }

        Print(rounds);

        // A resume loads once. Where it is done again and again, .NET compiles a second time meanwhile, with a third of the cores' time.
        Task<CheckpointTimes> RunAsync(CheckpointWork work, int ranks) => MeasuredRanks.RunAsync<CheckpointWork, CheckpointTimes>(
            "checkpoint-worker", work, ranks, cancellationToken, KeyValuePair.Create("DOTNET_TC_CallCountThreshold", "2710"));
    }

    private static void Print(List<Round> rounds)
    {
        Console.WriteLine("| | median | lowest to highest |");
        Console.WriteLine("| --- | --- | --- |");
        foreach (string peer in (string[])["raw_write_fsync", "save_fsync", "dd_read_cold", "load_cold"])
        {
            Row($"{peer} of checkpoint_torch.py, GB/s", round => round.Peers[peer]);
        }

        Row("synchronous save, GB/s", static round => round.SaveRate);
        Row("the first save of a process, GB/s", static round => round.Saved.Bytes / round.Saved.FirstSave / 1e9);
        Row("pause of an asynchronous one, ms", static round => round.Saved.Pause * 1e3);
        Row("cold load on 2 ranks, GB/s", static round => round.LoadRate);
        Row("the first load of a process, GB/s", static round => round.Saved.Bytes / round.OnTwo.FirstLoad / 1e9);
        Row("synchronous save, of a raw write", static round => round.SaveRate / round.Peers["raw_write_fsync"]);
        Row("torch.save, of a raw write", static round => round.Peers["save_fsync"] / round.Peers["raw_write_fsync"]);
        Row("pause, of a synchronous save", static round => round.Saved.Pause / round.Saved.Save);
        Row("cold load, of dd's", static round => round.LoadRate / round.Peers["dd_read_cold"]);
        Row("torch.load, of dd's", static round => round.Peers["load_cold"] / round.Peers["dd_read_cold"]);
        Row("cold load on 3 ranks, of the time on 2", static round => round.OnThree.Load / round.OnTwo.Load);
        Row("the same for the first load of a process, as in a resume", static round => round.OnThree.FirstLoad / round.OnTwo.FirstLoad);

        void Row(string what, Func<Round, double> value)
        {
            double[] all = [.. rounds.Select(value).Order()];
            Console.WriteLine(string.Create(
                CultureInfo.InvariantCulture, $"| {what} | {Statistics.Median(all):f2} | {all[0]:f2} to {all[^1]:f2} |"));
        }
    }

    private static Dictionary<string, double> PeerRates(string csv) => csv.Split('\n').Select(static line => line.Split(','))
        .Where(static row => row.Length == 4 && double.TryParse(row[3], CultureInfo.InvariantCulture, out _))
        .ToDictionary(static row => row[0], static row => double.Parse(row[3], CultureInfo.InvariantCulture));

    /// <param name="Peers">Gigabytes per second.</param>
    /// <param name="Saved">Two ranks' times.</param>
    /// <param name="OnTwo">Their times to load it again.</param>
    /// <param name="OnThree">The same with one rank more.</param>
    private sealed record Round(Dictionary<string, double> Peers, CheckpointTimes Saved, CheckpointTimes OnTwo, CheckpointTimes OnThree)
    {
        public double SaveRate => Saved.Bytes / Saved.Save / 1e9;

        public double LoadRate => Saved.Bytes / OnTwo.Load / 1e9;
    }
}
