using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint reshard</c>.</summary>
internal static class ReshardCommand
{
    private static readonly Option<int> Ranks = new("--ranks")
    {
        HelpName = "M",
        Description = "Number of ranks to reshard for",
        Required = true,
    };
    private static readonly Option<string> Output = new("--output")
    {
        HelpName = "DIR",
        Description = "Destination of the new checkpoint: a directory or s3://BUCKET/PREFIX",
        Required = true,
    };

    public static Command Create()
    {
        Argument<string> place = CheckpointPlace.Argument();
        var command = new Command(
            "reshard", "Rewrite a checkpoint for a different number of ranks (optional: resuming reshards automatically)")
        {
            place, Ranks, Output, CheckpointPlace.OneStep, CheckpointPlace.Endpoint,
        };
        command.SetAction((parsed, _) => ReshardAsync(parsed, Usage.Of(() => (
            CheckpointPlace.Read(parsed, place, CheckpointPlace.OneStep), Usage.AtLeast(parsed, Ranks, 1),
            CheckpointPlace.Open(parsed.GetRequiredValue(Output), parsed)))));
        return command;
    }

    private static async Task<int> ReshardAsync(ParseResult parsed, (CheckpointPlace Place, int Ranks, CheckpointStorage Output) asked)
    {
        await LibTorchFetch.EnsureLoadedAsync();
        Checkpoint before = asked.Place.Open(), after = before.Reshard(asked.Output, asked.Ranks);
        string[] dropped = [.. NamesOf(before).Except(NamesOf(after))];
        string without = dropped.Length == 0 ? "" : $", without {string.Join(", ", dropped)} (valid only for the old world size)";
        CheckpointCommand.Print(
            parsed, new { Checkpoint = after.Name, before.Index.Step, Ranks = asked.Ranks, Dropped = dropped },
            [$"{before.Name} for {asked.Ranks} ranks: {after.Name}{without}"]);
        return 0;

        static IEnumerable<string> NamesOf(Checkpoint checkpoint) => checkpoint.Index.Tensors.Select(static tensor => tensor.Name);
    }
}
