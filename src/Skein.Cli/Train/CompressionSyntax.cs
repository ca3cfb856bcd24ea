using System.CommandLine;
using Skein.Training.Compression;
using static TorchSharp.torch;

namespace Skein.Cli.Train;

/// <summary>The options about sending fewer bytes.</summary>
internal static class CompressionSyntax
{
    public static readonly Option<string?> Compression = NewOption.Text(
        "--compression", "C",
        "Gradient compression: none, fp16, bf16, int8, qsgd:BITS, topk:RATIO, randomk:RATIO, powersgd:RANK, signsgd, signsgd:majority or "
        + "auto. Append per-parameter overrides as in topk:0.01;bias,norm=none [default: none]");

    private const int NamesShown = 6;

    private static readonly Option<int?> Warmup = NewOption.Number<int?>(
        "--compression-warmup", "K",
        "Number of warm-up steps over which top-k reduces the fraction it sends from 25% to RATIO [default: 0]");
    private static readonly Option<double?> Clip = NewOption.Number<double?>(
        "--compression-clip", "NORM", "Clip each bucket's gradient norm to this value before compression [default: no clipping]");

    public static IReadOnlyList<Option> All { get; } = [Compression, Warmup, Clip];

    /// <summary>Returns the compression that was asked for; null for none.</summary>
    /// <exception cref="UsageException">An option needs compression.</exception>
    public static CompressionOptions? Read(ParseResult parsed)
    {
        CompressionRules rules = CompressionRules.Parse(parsed.GetValue(Compression) ?? "none");
        bool compresses = rules.Specs.Any(static spec => spec != CompressionSpec.None);
        if (!compresses && parsed.GetValue(Warmup) is not null) throw new UsageException($"{Warmup.Name} needs --compression");
        if (!compresses && parsed.GetValue(Clip) is not null) throw new UsageException($"{Clip.Name} needs --compression");
        if (!compresses) return null;
        var options = new CompressionOptions
        {
            Rules = rules,
            WarmupSteps = parsed.GetValue(Warmup) ?? 0,
            ClipNorm = parsed.GetValue(Clip),
            Seed = parsed.GetValue(CommonOptions.Seed),
        };
        options.Validate();
        return options;
    }

    /// <summary>Checks that each rule is for some parameter of the model.</summary>
    /// <exception cref="UsageException">One is for none.</exception>
    public static void CheckRules(TrainOptions asked, nn.Module model)
    {
        string[] names = [.. model.named_parameters().Select(static entry => entry.name)];
        if (asked.Compression?.Rules.Unmatched(names).FirstOrDefault() is not { } text) return;
        string some = string.Join(", ", names.Take(NamesShown)) + (names.Length > NamesShown ? ", …" : "");
        throw new UsageException(
            $"--compression is {asked.Compression.Rules}, but no parameter name of {asked.Model} contains '{text}'; the parameters are "
            + $"{some}");
    }
}
