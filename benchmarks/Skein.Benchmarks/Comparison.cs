using System.CommandLine;

namespace Skein.Benchmarks;

/// <summary>The settings of a benchmark against another stack.</summary>
/// <param name="Peers">The folder of the other stacks' programs.</param>
/// <param name="Skein">The command to measure.</param>
/// <param name="Python">A Python with PyTorch.</param>
/// <param name="Rounds">How often each stack is measured.</param>
internal sealed record Comparison(string Peers, string Skein, string Python, int Rounds)
{
    private static readonly Argument<string> PeersArgument = new("peers")
    {
        DefaultValueFactory = static _ => "benchmarks/peers",
        Description = "The folder of the other stacks' programs",
    };
    private static readonly Option<string> PythonOption = new("--python")
    {
        DefaultValueFactory = static _ => "python3",
        Description = "A Python with PyTorch 2.10 and torchvision",
    };
    private static readonly Option<int> RoundsOption = new("--rounds") { DefaultValueFactory = static _ => 3 };

    public static void AddOptions(Command command)
    {
        command.Add(PeersArgument);
        command.Add(TrainRun.Skein);
        command.Add(PythonOption);
        command.Add(RoundsOption);
    }

    public static Comparison Of(ParseResult parsed) => new(
        parsed.GetValue(PeersArgument)!, parsed.GetValue(TrainRun.Skein)!, parsed.GetValue(PythonOption)!,
        Math.Max(1, parsed.GetValue(RoundsOption)));
}
