using System.CommandLine;
using System.Globalization;
using Skein.Cli.LibTorch;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint diff</c>.</summary>
internal static class DiffCommand
{
    public static Command Create()
    {
        Argument<string> first = CheckpointPlace.Argument("A"), second = CheckpointPlace.Argument("B");
        var command = new Command("diff", "List the tensors that differ between two checkpoints, with the largest difference in each")
        {
            first, second, CheckpointPlace.OneStep, CheckpointPlace.Endpoint,
        };
        command.SetAction((parsed, _) => DiffAsync(parsed, Usage.Of(() => (Read(parsed, first), Read(parsed, second)))));
        return command;

        static CheckpointPlace Read(ParseResult parsed, Argument<string> argument) =>
            CheckpointPlace.Read(parsed, argument, CheckpointPlace.OneStep);
    }

    private static async Task<int> DiffAsync(ParseResult parsed, (CheckpointPlace First, CheckpointPlace Second) places)
    {
        await LibTorchFetch.EnsureLoadedAsync();
        Checkpoint first = places.First.Open(), second = places.Second.Open();
        Row[] rows = [.. first.DifferencesFrom(second).Select(Row.Of)];
        CheckpointCommand.Print(
            parsed, new { First = first.Name, Second = second.Name, Equal = rows.Length == 0, Differences = rows },
            rows.Length == 0
                ? [$"{first.Name} and {second.Name} are identical"]
                : CheckpointCommand.Columns([.. rows.Select(static row => (string[])[row.Name, row.Difference])]));
        return 0;
    }

    private sealed record Row(string Name, string Difference, double? Largest)
    {
        public static Row Of(TensorDifference found) => new(
            found.Name,
            found switch
            {
                { There: null } => "only in the first",
                { Here: null } => "only in the second",
                { Largest: { } largest } => string.Create(CultureInfo.InvariantCulture, $"differs by up to {largest:g6}"),
                _ => $"{CheckpointCommand.Shape(found.Here.Shape)} in the first, "
                    + $"{CheckpointCommand.Shape(found.There.Shape)} in the second",
            },
            found.Largest);
    }
}
