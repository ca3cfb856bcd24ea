using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint reshard</c>.</summary>
internal static class ReshardCommand
{
    private static readonly Option<int> Ranks = NewOption.Required<int>("--ranks", "M", "Number of ranks to reshard for");
    private static readonly Option<string> Output = NewOption.Required<string>(
        "--output", "DIR", "Destination of the new checkpoint: a directory or URL (s3://, az://)");

    public static Command Create() => NewCommand.Of(
        "reshard", "Rewrite a checkpoint for a different number of ranks (optional: resuming reshards automatically)",
        [CheckpointPlace.Location, Ranks, Output, CheckpointPlace.OneStep, CheckpointPlace.Endpoint], ReshardAsync);

    private static async Task<int> ReshardAsync(ParseResult parsed)
    {
        var place = CheckpointPlace.Read(parsed, CheckpointPlace.Location, CheckpointPlace.OneStep);
        int ranks = Usage.AtLeast(parsed, Ranks, 1);
        CheckpointStorage output = CheckpointPlace.Open(parsed.GetRequiredValue(Output), parsed);
        await LibTorchFetch.EnsureLoadedAsync();
        Checkpoint before = place.Open(), after = before.Reshard(output, ranks);
        if (before.Index.RankState is not null)
        {
            Messages.Report($"{after.Name} has only the mean of the ranks' own state: to resume exactly, use {before.Name} on its hosts");
        }

        string[] dropped = [.. NamesOf(before).Except(NamesOf(after))];
        string without = dropped.Length == 0 ? "" : $", without {string.Join(", ", dropped)} (valid only for the old world size)";
        return parsed.Print(
            new { Checkpoint = after.Name, before.Index.Step, Ranks = ranks, Dropped = dropped },
            [$"{before.Name} for {ranks} ranks: {after.Name}{without}"]);

        static IEnumerable<string> NamesOf(Checkpoint checkpoint) => checkpoint.Index.Tensors.Select(static tensor => tensor.Name);
    }
}
