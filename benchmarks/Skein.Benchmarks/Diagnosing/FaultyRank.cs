using System.CommandLine;
using System.Diagnostics;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Diagnosing;

/// <summary>A program of a user's own, as docs/operate/monitoring.md has it, with one thing wrong or nothing.</summary>
internal static class FaultyRank
{
    private const int Batch = 160;
    private const int At = 100;
    private const int OnAccelerator = 20;

    private static readonly Argument<string> Fault = new("fault");
    private static readonly Argument<bool> IsOn = new("on");
    private static readonly Argument<int> Steps = new("steps");

    public static Command Command()
    {
        var command = new Command("faulty-rank") { Fault, IsOn, Steps };
        command.Hidden = true;
        command.SetAction((parsed, _) => RunAsync(parsed.GetValue(Fault)!, parsed.GetValue(IsOn), parsed.GetValue(Steps)));
        return command;
    }

    /// <summary>Where a run saves when nothing but the fault itself is to take time.</summary>
    public static string InMemory(string run) => Path.Combine("/dev/shm", Path.GetFileName(run));

    private static async Task RunAsync(string fault, bool isOn, int steps)
    {
        string run = Environment.GetEnvironmentVariable("SKEIN_RUN_DIR")!;
        set_num_threads(SeededFault.All.Single(known => known.Name == fault).Threads > 1 && isOn ? 8 : 1);
        await using ProcessGroup group = await ProcessGroup.InitializeAsync();
        // Only the rank that it is to befall.
        bool isBad = isOn && group.Rank == 1;
        using Process? other = fault == "half-core" ? ShareCore(group.Rank, isBad) : null;
        using var file = File.Create(Path.Combine(run, $"rank-{group.Rank}.metrics.jsonl"));
        var log = new StepLog(file, () => group.BytesSent);
        long made = 0;
        random.manual_seed(1);
        // Three hosts would share this machine's cores, and be slower without the fault than with it: their devices are elsewhere.
        bool hasDevice = fault == "slow-link";
        using nn.Module<Tensor, Tensor> model = nn.Sequential(
            new Step(input => hasDevice ? Wait(input) : input.alias()), nn.Linear(784, 512), nn.ReLU(),
            new Step(input => isBad && fault == "nan" && made == At ? (input - 1).log() : input.alias()), nn.Linear(512, 512), nn.ReLU(),
            nn.Linear(512, 10));
        using Tensor images = randn(16 * Batch, 784), labels = randint(0, 10, [16 * Batch]);
        var kept = new List<Tensor>();
        var trainer = new Trainer(
            model, static parameters => optim.SGD(parameters, 0.01), static (output, labels) => nn.functional.cross_entropy(output, labels))
        {
            Strategy = new DataParallel(group),
            BatchSize = (hasDevice ? 2 : Batch) * group.WorldSize,
            MaxSteps = steps,
            StepsAhead = 0,
            DetectAnomaly = fault == "nan",
            Checkpoints = fault is "slow-disk" or "full-disk"
                ? new CheckpointOptions(new Disk(
                    fault == "slow-disk" ? InMemory(run) : Path.Combine(run, "checkpoints"), isOn && fault == "slow-disk"))
                {
                    EverySteps = 10,
                    Keep = 2,
                    Warned = Console.Error.WriteLine,
                }
                : null,
            StepCompleted = step =>
            {
                log.Add(step);
                made = step.Step;
                if (isBad && fault == "leak") kept.Add(ones(250_000).DetachFromDisposeScope());
                if (isOn && step.Step == At) Misbehave(fault, group, isBad);
            },
        };
        try
        {
            int size = !isOn ? Batch : isBad ? Batch * 3 / 2 : Batch / 2;
            if (fault == "uneven") await trainer.FitAsync(Stream(images, labels, group.Rank, size), int.MaxValue);
            else await trainer.FitAsync(DataOf(images, labels, isBad && fault == "slow-data"), int.MaxValue);
        }
        finally
        {
            other?.Kill(entireProcessTree: true);
        }
    }

    private static void Misbehave(string fault, ProcessGroup group, bool isBad)
    {
        float[] values = new float[10];
        switch (fault)
        {
            case "skipped":
                if (!isBad) group.AllReduce(values.AsSpan());
                break;
            case "other-collective":
                if (isBad) group.Broadcast(values.AsSpan());
                else group.AllReduce(values.AsSpan());
                break;
            case "dead-store":
                // Whoever has killed it has waited for the first step.
                while (true) group.PostAsync("progress", new byte[8]).GetAwaiter().GetResult();
        }
    }

    private static Dataset<(Tensor, Tensor)> DataOf(Tensor images, Tensor labels, bool isSlow)
    {
        var data = new InMemoryDataset(images, labels);
        return isSlow
            ? data.Select(static batch =>
            {
                Thread.Sleep(10);
                return batch;
            })
            : data;
    }

    private static IterableDataset<(Tensor, Tensor)> Stream(Tensor images, Tensor labels, int rank, int size) =>
        new(Batches(images, labels, rank, size), static batch => (int)batch.Item1.shape[0]);

    private static IEnumerable<(Tensor, Tensor)> Batches(Tensor images, Tensor labels, int rank, int size)
    {
        int half = (int)images.shape[0] / 2;
        for (int at = 0; ; at = (at + size) % (half - size))
        {
            yield return (images.narrow(0, (rank * half) + at, size), labels.narrow(0, (rank * half) + at, size));
        }
    }

    /// <summary>Keeps each rank to a core of its own, where another process may have as much to do.</summary>
    private static Process? ShareCore(int rank, bool isShared)
    {
        // Process.ProcessorAffinity is that of the first thread alone.
        using Process pinning = Process.Start("taskset", ["--all-tasks", "--pid", $"{1 << rank}", $"{Environment.ProcessId}"]);
        pinning.WaitForExit();
        return isShared ? Process.Start("timeout", ["60", "sh", "-c", "while :; do :; done"]) : null;
    }

    private static Tensor Wait(Tensor input)
    {
        Thread.Sleep(OnAccelerator);
        return input.alias();
    }

    /// <summary>A layer that does what it is told.</summary>
    private sealed class Step(Func<Tensor, Tensor> compute) : nn.Module<Tensor, Tensor>(nameof(Step))
    {
        public override Tensor forward(Tensor input) => compute(input);
    }

    /// <summary>A folder on a disk that takes its time.</summary>
    private sealed class Disk(string directory, bool isSlow) : CheckpointStorage
    {
        private readonly FolderStorage folder = new(directory);

        public override string Name => folder.Name;

        public override IReadOnlyList<string> Folders() => folder.Folders();

        public override IReadOnlyDictionary<string, long> Files(string name) => folder.Files(name);

        public override void Write(string name, string file, Stream content)
        {
            if (isSlow) Thread.Sleep(200);
            folder.Write(name, file, content);
        }

        public override Stream OpenRead(string name, string file, long offset, long length) =>
            folder.OpenRead(name, file, offset, length);

        public override void Delete(string name, IReadOnlyCollection<string> files) => folder.Delete(name, files);

        public override IDisposable? TryLock() => folder.TryLock();
    }
}
