using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint verify</c>.</summary>
internal static class VerifyCommand
{
    public static Command Create()
    {
        Argument<string> place = CheckpointPlace.Argument();
        var command = new Command("verify", "Verify the checksums of checkpoints, or a safetensors model, and report any corruption")
        {
            place, CheckpointPlace.Any, CheckpointPlace.Endpoint,
        };
        command.SetAction((parsed, _) => SavedWeights.AreAt(parsed.GetRequiredValue(place))
            ? SavedWeights.VerifyAsync(parsed, parsed.GetRequiredValue(place))
            : VerifyAsync(parsed, Usage.Of(() => CheckpointPlace.Read(parsed, place, CheckpointPlace.Any))));
        return command;
    }

    private static async Task<int> VerifyAsync(ParseResult parsed, CheckpointPlace place)
    {
        if (Checkpoint.DescribeOtherFiles(place.Storage) is { } others) CommandLine.Report(others);
        await LibTorchFetch.EnsureLoadedAsync();
        // One that is being written, or that a crash has cut short, is no damage.
        long[] steps = place.Step is { } one ? [one] : [.. Checkpoint.CompletedSteps(place.Storage).Order()];
        var rows = new List<Row>();
        foreach (long step in steps)
        {
            string[] damage = Verify(place.Storage, step);
            foreach (string sentence in damage) CommandLine.Report(sentence);
            rows.Add(new Row(step, damage.Length == 0, damage));
        }

        if (rows.Count == 0) throw new InvalidDataException($"{place.Storage.Name} has no complete checkpoint");
        CheckpointCommand.Print(
            parsed, new { Directory = place.Storage.Name, Checkpoints = rows },
            rows.Where(static row => row.Sound).Select(static row => $"step {row.Step}: intact"));
        return rows.TrueForAll(static row => row.Sound) ? 0 : CommandLine.Failed;
    }

    private static string[] Verify(CheckpointStorage storage, long step)
    {
        try
        {
            return [.. Checkpoint.Open(storage, step).Verify()];
        }
        catch (InvalidDataException error)
        {
            return [error.Message];
        }
    }

    private sealed record Row(long Step, bool Sound, IReadOnlyList<string> Damage);
}
