using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint diff</c>.</summary>
internal static class DiffCommand
{
    private static readonly Argument<string>[] Places = [CheckpointPlace.Argument("A"), CheckpointPlace.Argument("B")];

    public static Command Create() => NewCommand.Of(
        "diff", "List the tensors that differ between two checkpoints, with the largest difference in each",
        [.. Places, CheckpointPlace.OneStep, CheckpointPlace.Endpoint], DiffAsync);

    private static async Task<int> DiffAsync(ParseResult parsed)
    {
        CheckpointPlace[] places = [.. Places.Select(place => CheckpointPlace.Read(parsed, place, CheckpointPlace.OneStep))];
        await LibTorchFetch.EnsureLoadedAsync();
        Checkpoint first = places[0].Open(), second = places[1].Open();
        Row[] rows = [.. first.DifferencesFrom(second).Select(Row.Of)];
        return parsed.Print(
            new { First = first.Name, Second = second.Name, Equal = rows.Length == 0, Differences = rows },
            rows.Length == 0
                ? [$"{first.Name} and {second.Name} are identical"]
                : Printing.Columns([.. rows.Select(static row => (string[])[row.Name, row.Difference])]));
    }

    private sealed record Row(string Name, string Difference, double? Largest)
    {
        public static Row Of(TensorDifference found) => new(
            found.Name,
            found switch
            {
                { There: null } => "only in the first",
                { Here: null } => "only in the second",
                { Largest: { } largest } when found.Here.Dtype != found.There.Dtype =>
                    $"differs by up to {largest:g6}; {found.Here.Dtype} in the first, {found.There.Dtype} in the second",
                { Largest: { } largest } => $"differs by up to {largest:g6}",
                _ => $"{CheckpointCommand.Shape(found.Here.Shape)} in the first, "
                    + $"{CheckpointCommand.Shape(found.There.Shape)} in the second",
            },
            found.Largest);
    }
}
