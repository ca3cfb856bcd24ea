using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Reports;
using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Benchmarks;

/// <summary>The work of each process of a configuration.</summary>
internal sealed record DataParallelWork(string Model, string Kind, int Batch, int WarmUp, int Steps, string Overlap, int Threads = 1);

/// <summary>The results of all processes together: the slowest one's rate, the largest one's memory.</summary>
internal sealed record Measurement(double StepsPerSecond, double PeakMiB, long Parameters, string Account);

/// <summary>One process of the data-parallel benchmark.</summary>
internal static class DataParallelWorker
{
    private static readonly Argument<string> Result = new("result");
    private static readonly Argument<string> Work = new("work");

    public static Command Command()
    {
        var command = new Command("ddp-worker") { Result, Work };
        command.Hidden = true;
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        var work = JsonSerializer.Deserialize<DataParallelWork>(parsed.GetValue(Work)!)!;
        set_num_threads(work.Threads);
        await using ProcessGroup group = await ProcessGroup.InitializeAsync(cancellationToken: cancellationToken);
        bool? overlap = work.Overlap switch { "on" => true, "off" => false, _ => null };
        using Strategy strategy = work.Kind == "ddp"
            ? new DataParallel(group, new DataParallelOptions { Overlap = overlap })
            : new SingleProcess();
        using nn.Module<Tensor, Tensor> model = Make(work.Model);
        using var optimizer = optim.SGD(model.parameters(), 0.01);
        using InMemoryDataset data = Images(16 * work.Batch * strategy.WorldSize);

        var account = new StepAccount();
        var trainer = new Trainer(model, optimizer, nn.CrossEntropyLoss())
        {
            Strategy = strategy,
            BatchSize = work.Batch * strategy.WorldSize,
            MaxSteps = work.WarmUp + work.Steps,
            StepCompleted = info =>
            {
                if (info.Step == work.WarmUp - 1) group.Barrier();
                if (info.Step >= work.WarmUp) account.Add(info);
            },
        };
        await trainer.FitAsync(data, int.MaxValue, cancellationToken);

        double[] largest = [account.WallTime.TotalSeconds, Process.GetCurrentProcess().PeakWorkingSet64 / 1048576.0];
        group.AllReduce(largest.AsSpan(), ReduceOperation.Max);
        string mean = Describe(account, group);
        if (group.Rank != 0) return;
        var measurement = new Measurement(
            work.Steps / largest[0], largest[1], model.parameters().Sum(static parameter => parameter.numel()), mean);
        await File.WriteAllTextAsync(parsed.GetValue(Result)!, JsonSerializer.Serialize(measurement), cancellationToken);
    }

    /// <summary>Says where the milliseconds of a step went, as the mean over steps and ranks. Collective.</summary>
    private static string Describe(StepAccount account, ProcessGroup group)
    {
        StepPhases all = account.Phases;
        (string Name, TimeSpan Time)[] parts =
        [
            ("passes", all.Forward + all.Backward), ("optimizer", all.Optimizer), ("copies", all.Copies), ("all-reduce", all.Communication),
            ("else", all.Data + all.Other - all.Copies), ("of all without a core", account.CoreWait), ("in the kernel", account.KernelTime),
        ];
        double[] mean = [.. parts.Select(part => part.Time.TotalMilliseconds / account.Steps)];
        group.AllReduce(mean.AsSpan(), ReduceOperation.Average);
        return string.Join("; ", parts.Zip(mean, static (part, time) => $"{time:f2} {part.Name}"));
    }

    /// <summary>Makes random images with the channel last, as convolutions like it: only the strides have to say so.</summary>
    public static InMemoryDataset Images(int samples) =>
        new(randn(samples, 1, 28, 28), randint(0, 10, [samples]), static images => images.reshape(-1, 28, 28, 1).permute(0, 3, 1, 2));

    /// <summary>Makes one of the benchmark's models: <c>mlp</c> or <c>cnn</c>.</summary>
    public static nn.Module<Tensor, Tensor> Make(string name)
    {
        random.manual_seed(1);
        return name switch
        {
            "mlp" => nn.Sequential(nn.Flatten(), nn.Linear(784, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, 10)),
            "cnn" => nn.Sequential(
                nn.Conv2d(1, 16, 3, padding: 1), nn.ReLU(), nn.MaxPool2d(2),
                nn.Conv2d(16, 32, 3, padding: 1), nn.ReLU(), nn.MaxPool2d(2),
                nn.Flatten(), nn.Linear(32 * 7 * 7, 128), nn.ReLU(), nn.Linear(128, 10)),
            _ => throw new ArgumentException($"no model is named {name}; there are mlp and cnn"),
        };
    }
}
