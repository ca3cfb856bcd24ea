using System.CommandLine;
using Skein.Workloads.Pretrained;

namespace Skein.Cli.LibTorch;

/// <summary>The option <c>--precision</c> of the commands that run a trained language model.</summary>
internal static class PrecisionOption
{
    private const string Float32 = "fp32", BFloat16 = "bf16";

    public static Option<string?> Option { get; } = NewOption.Text(
        "--precision", "P",
        "Precision of a language model: fp32 or bf16 [default: bf16 on a GPU if the model was trained or stored in it; otherwise fp32]");

    /// <summary>Returns the dtype to load the model in; null without the option.</summary>
    /// <exception cref="UsageException">It names no known precision.</exception>
    public static WeightDtype? Read(ParseResult parsed)
    {
        if (parsed.GetValue(Option) is not { } name) return null;
        return Usage.OneOf("precision", name, [Float32, BFloat16]) == BFloat16 ? WeightDtype.BFloat16 : WeightDtype.AsStored;
    }

    /// <summary>Refuses the option, for a model of another kind.</summary>
    public static void Refuse(ParseResult parsed)
    {
        if (parsed.GetValue(Option) is null) return;
        throw new UsageException($"{Option.Name} applies only to a language model and a file of texts");
    }
}
