using System.CommandLine;
using System.Globalization;
using Skein.Core.Units;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint list</c>.</summary>
internal static class ListCommand
{
    public static Command Create()
    {
        Argument<string> place = CheckpointPlace.Argument();
        var command = new Command("list", "List checkpoints and show which ones can be resumed")
        {
            place, CheckpointPlace.Any, CheckpointPlace.Endpoint,
        };
        command.SetAction(parsed => List(parsed, Usage.Of(() => CheckpointPlace.Read(parsed, place, CheckpointPlace.Any))));
        return command;
    }

    private static int List(ParseResult parsed, CheckpointPlace place)
    {
        if (Checkpoint.DescribeOtherFiles(place.Storage) is { } others) CommandLine.Report(others);
        IEnumerable<long> steps = place.Step is { } one ? [one] : Checkpoint.Steps(place.Storage).Order();
        Row[] rows = [.. steps.Select(step => Look(place.Storage, step))];
        if (rows.Length == 0) throw new InvalidDataException($"{place.Storage.Name} has no checkpoints");
        CheckpointCommand.Print(
            parsed, new { Directory = place.Storage.Name, Checkpoints = rows },
            CheckpointCommand.Columns(
            [
                ["step", "size", "ranks", "strategy", "complete"],
                .. rows.Select(static row => (string[])
                [
                    row.Step.ToString(CultureInfo.InvariantCulture), row.Bytes is { } bytes ? Quantity.FormatBytes(bytes) : "",
                    row.WorldSize?.ToString(CultureInfo.InvariantCulture) ?? "", row.Strategy ?? "",
                    row.Problem is null ? "yes" : $"no: {row.Problem}",
                ]),
            ]));
        return 0;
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
