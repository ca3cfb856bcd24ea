using System.CommandLine;

namespace Skein.Cli.Checkpoints;

/// <summary>Makes <c>skein checkpoint</c>: what can be done with checkpoints besides going on from them.</summary>
internal static class CheckpointCommand
{
    public static Command Create() => new("checkpoint", "List, inspect, verify, compare and convert checkpoints")
    {
        ListCommand.Create(), InspectCommand.Create(), VerifyCommand.Create(), DiffCommand.Create(), ConvertCommand.Create(),
        ReshardCommand.Create(),
    };

    /// <summary>A shape, as in <c>[64, 128]</c>.</summary>
    public static string Shape(IEnumerable<long> lengths) => $"[{string.Join(", ", lengths)}]";
}
