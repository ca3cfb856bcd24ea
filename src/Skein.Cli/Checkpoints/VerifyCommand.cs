using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint verify</c>.</summary>
internal static class VerifyCommand
{
    public static Command Create() => NewCommand.Of(
        "verify", "Verify the checksums of checkpoints, or a safetensors model, and report any corruption",
        [CheckpointPlace.Location, CheckpointPlace.Any, CheckpointPlace.Endpoint], VerifyAsync);

    private static async Task<int> VerifyAsync(ParseResult parsed)
    {
        string path = parsed.GetRequiredValue(CheckpointPlace.Location);
        if (SavedWeights.AreAt(path)) return await SavedWeights.VerifyAsync(parsed, path);
        var place = CheckpointPlace.Read(parsed, CheckpointPlace.Location, CheckpointPlace.Any);
        if (Checkpoint.DescribeOtherFiles(place.Storage) is { } others) Messages.Report(others);
        await LibTorchFetch.EnsureLoadedAsync();
        // One that is being written, or that a crash has cut short, is no damage.
        long[] steps = place.Step is { } one ? [one] : [.. Checkpoint.CompletedSteps(place.Storage).Order()];
        var rows = new List<Row>();
        foreach (long step in steps)
        {
            string[] damage = Verify(place.Storage, step);
            foreach (string sentence in damage) Messages.Report(sentence);
            rows.Add(new Row(step, damage.Length == 0, damage));
        }

        if (rows.Count == 0) throw new InvalidDataException($"{place.Storage.Name} has no complete checkpoint");
        parsed.Print(
            new { Directory = place.Storage.Name, Checkpoints = rows },
            rows.Where(static row => row.Sound).Select(static row => $"step {row.Step}: intact"));
        return rows.TrueForAll(static row => row.Sound) ? 0 : ExitCodes.Failed;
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
