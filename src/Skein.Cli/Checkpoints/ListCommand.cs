using System.CommandLine;
using Skein.Core.Units;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint list</c>.</summary>
internal static class ListCommand
{
    public static Command Create() => NewCommand.Of(
        "list", "List checkpoints and show which ones can be resumed",
        [CheckpointPlace.Location, CheckpointPlace.Any, CheckpointPlace.Endpoint], List);

    private static int List(ParseResult parsed)
    {
        var place = CheckpointPlace.Read(parsed, CheckpointPlace.Location, CheckpointPlace.Any);
        if (Checkpoint.DescribeOtherFiles(place.Storage) is { } others) Messages.Report(others);
        IEnumerable<long> steps = place.Step is { } one ? [one] : Checkpoint.Steps(place.Storage).Order();
        Row[] rows = [.. steps.Select(step => Look(place.Storage, step))];
        if (rows.Length == 0) throw new InvalidDataException($"{place.Storage.Name} has no checkpoints");
        return parsed.Print(
            new { Directory = place.Storage.Name, Checkpoints = rows },
            Printing.Columns(
            [
                ["step", "size", "ranks", "strategy", "complete"],
                .. rows.Select(static row => (string[])
                [
                    $"{row.Step}", row.Bytes is { } bytes ? Quantity.FormatBytes(bytes) : "",
                    $"{row.WorldSize}", row.Strategy ?? "", row.Problem is null ? "yes" : $"no: {row.Problem}",
                ]),
            ]));
    }

    private static Row Look(CheckpointStorage storage, long step)
    {
        try
        {
            CheckpointIndex index = Checkpoint.Open(storage, step).Index;
            return new Row(step, true, index.Files.Values.Sum(), index.World.Size, index.World.Strategy, index.Workload, index.Model, null);
        }
        catch (InvalidDataException error)
        {
            return new Row(step, false, null, null, null, null, null, error.Message);
        }
    }

    private sealed record Row(
        long Step, bool Complete, long? Bytes, int? WorldSize, string? Strategy, string? Workload, string? Model, string? Problem);
}
