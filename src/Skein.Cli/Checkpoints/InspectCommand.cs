using System.CommandLine;
using Skein.Core.Units;
using Skein.Training;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>Runs <c>skein checkpoint inspect</c>.</summary>
internal static class InspectCommand
{
    public static Command Create() => NewCommand.Of(
        "inspect", "Show a checkpoint's ranks, training progress and tensors, or a safetensors model's tensors",
        [CheckpointPlace.Location, CheckpointPlace.OneStep, CheckpointPlace.Endpoint], Inspect);

    private static int Inspect(ParseResult parsed)
    {
        string path = parsed.GetRequiredValue(CheckpointPlace.Location);
        if (SavedWeights.AreAt(path)) return SavedWeights.Inspect(parsed, path);
        var place = CheckpointPlace.Read(parsed, CheckpointPlace.Location, CheckpointPlace.OneStep);
        Checkpoint checkpoint = place.Open();
        CheckpointIndex index = checkpoint.Index;
        TrainingPosition position = index.Position;
        long bytes = index.Files.Values.Sum();
        (string name, string value)[] told =
        [
            ("checkpoint", $"{checkpoint.Name}, {Quantity.FormatBytes(bytes)}"),
            ("steps", $"{index.Step}, with {position.TotalSamples} samples"),
            ("next", $"step {position.Step + 1} of epoch {position.Epoch + 1}"),
            ("ranks", $"{index.World.Size}, {index.World.Strategy} {index.World.Mesh}"),
            ("trained", string.Join(' ', new[] { index.Workload, index.Model }.Distinct())),
            ("command", index.Command ?? ""),
            ("Skein", index.SkeinVersion ?? ""),
        ];
        return parsed.Print(
            new
            {
                Checkpoint = checkpoint.Name,
                index.Step,
                index.Position,
                index.World,
                index.Workload,
                index.Model,
                index.Command,
                index.SkeinVersion,
                Bytes = bytes,
                Tensors = index.Tensors.Select(
                    static tensor => new { tensor.Name, tensor.Dtype, tensor.Shape, tensor.Rule, tensor.Copies }),
            },
            [
                .. Printing.Columns(
                [
                    .. told.Where(static row => row.value.Trim().Length > 0).Select(static row => (string[])[row.name, row.value.Trim()]),
                ]),
                "",
                .. Printing.Columns(
                [
                    .. index.Tensors.Select(static tensor =>
                        (string[])[tensor.Name, tensor.Dtype, CheckpointCommand.Shape(tensor.Shape), tensor.Rule]),
                ]),
            ]);
    }
}
