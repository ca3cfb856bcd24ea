using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;
using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Elastic;
using static TorchSharp.torch;

namespace Skein.Benchmarks.Redundant;

internal sealed record MirrorWork(string Redundancy, int Mebibytes);

/// <summary>The slowest rank's seconds, medians but of what happens once.</summary>
internal sealed record MirrorTimes(double Pause, double Whole, double Rebuilt, double MebibytesForOthers);

/// <summary>One rank that mirrors numbers in the place of a model's, and of which rank 1 then forgets everything.</summary>
internal static class MirrorWorker
{
    private const int Tensors = 16;
    private const int WarmUp = 3;
    private const int Rounds = 11;
    private static readonly Argument<string> Result = new("result");
    private static readonly Argument<string> Work = new("work");

    public static Command Command()
    {
        var command = new Command("mirror-worker") { Result, Work };
        command.Hidden = true;
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        var work = JsonSerializer.Deserialize<MirrorWork>(parsed.GetValue(Work)!)!;
        Redundancy redundancy = Redundancy.Parse(work.Redundancy) with { EverySteps = 1 };
        set_num_threads(1);
        await using ProcessGroup group = await ProcessGroup.InitializeAsync(cancellationToken: cancellationToken);
        long count = ((long)work.Mebibytes << 20) / sizeof(float) / Tensors;
        Tensor[] values = [.. Enumerable.Range(0, Tensors).Select(index => full([count], (group.Rank * Tensors) + index, float32))];
        var mirror = new StateMirror(redundancy);
        await mirror.StartGenerationAsync(group);
        var pauses = new List<double>();
        var wholes = new List<double>();
        for (int step = 0; step < WarmUp + Rounds; step++)
        {
            group.Barrier();
            long start = Stopwatch.GetTimestamp();
            mirror.SnapshotIfDue(step, State);
            pauses.Add(Stopwatch.GetElapsedTime(start).TotalSeconds);
            mirror.Wait();
            wholes.Add(Stopwatch.GetElapsedTime(start).TotalSeconds);
        }

        if (group.Rank == 1)
        {
            await mirror.DisposeAsync();
            mirror = new StateMirror(redundancy);
        }
        else
        {
            await mirror.EndGenerationAsync();
        }

        group.Barrier();
        long lost = Stopwatch.GetTimestamp();
        TrainingState state = mirror.Recover(group, live: null)!;
        double[] slowest =
            [Statistics.Median(pauses.Skip(WarmUp)), Statistics.Median(wholes.Skip(WarmUp)), Stopwatch.GetElapsedTime(lost).TotalSeconds];
        for (int index = 0; index < Tensors; index++)
        {
            StateTensor own = State()[index];
            Tensor there = state[own.Name].Single(part => part.Placement.Slice.First == own.Placement.Slice.First).Read();
            if ((there != own.Value).any().item<bool>())
            {
                throw new InvalidOperationException($"{own.Name} of rank {group.Rank} came back as something else");
            }
        }

        group.AllReduce(slowest.AsSpan(), ReduceOperation.Max);
        await mirror.DisposeAsync();
        if (group.Rank != 0) return;
        int losses = redundancy.Losses, blocks = redundancy.UseParity ? group.WorldSize - losses : 1;
        await File.WriteAllTextAsync(
            parsed.GetValue(Result)!,
            JsonSerializer.Serialize(new MirrorTimes(slowest[0], slowest[1], slowest[2], work.Mebibytes * losses / (double)blocks)),
            cancellationToken);

        IReadOnlyList<StateTensor> State() =>
        [
            .. values.Select((value, index) => new StateTensor(
                "model", $"{index}", value.alias(),
                new Placement(TensorSlice.Whole([count * group.WorldSize]).Range(group.Rank * count, count)))),
        ];
    }
}
