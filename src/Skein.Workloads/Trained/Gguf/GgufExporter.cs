using Skein.Core.Files;
using Skein.Workloads.Language;
using Skein.Workloads.Trained.Gguf;
using Skein.Workloads.Trained.Language;

namespace Skein.Workloads.Pretrained;

/// <summary>
/// Exports a Llama, Mistral, Qwen2 or Qwen3 model, which <see cref="PretrainedModel.Find"/> opens, as one GGUF file for llama.cpp. The file
/// appears atomically, and one tensor at a time is in memory. Thread-safe.
/// </summary>
public static class GgufExporter
{
    /// <summary>Writes the merged weights, the tokenizer, the stop tokens, the chat template and the sampling settings.</summary>
    /// <param name="model">The model to export.</param>
    /// <param name="path">The file, whose name ends in <c>.gguf</c>. An existing one is replaced.</param>
    /// <param name="dtype">The dtype of the matrices.</param>
    /// <param name="cancellationToken">Stops the export, and leaves the file unchanged.</param>
    /// <returns>The ways in which llama.cpp's results can differ from Skein's.</returns>
    /// <exception cref="InvalidDataException">The model is damaged, or llama.cpp lacks a feature, which the message names.</exception>
    /// <exception cref="ArgumentException">The path has another ending, or a weight does not fit the dtype.</exception>
    /// <exception cref="IOException">The file cannot be written; it is unchanged.</exception>
    public static IReadOnlyList<Notice> Export(
        PretrainedModel model, string path, GgufDtype dtype = GgufDtype.Float32, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(model);
        CheckPath(path);
        var header = new GgufHeader();
        List<Notice> notices = [];
        GgufArchitecture.Describe(model, header, notices);
        SpacePrefix prefix = GgufTokenizer.Describe(model, header, notices);
        GgufPrompts.Describe(model, prefix, header, notices);
        DescribeSampling(model, header);
        var weights = new GgufWeights(model, dtype);
        weights.Describe(header, notices);

        DurableFile.Write(path, file =>
        {
            header.Write(file);
            weights.Write(file, cancellationToken);
        });
        return notices;
    }

    internal static bool IsGguf(string path) => path.EndsWith(".gguf", StringComparison.OrdinalIgnoreCase);

    internal static void CheckPath(string path)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        if (!IsGguf(LocalPath.Checked(path)) || Directory.Exists(path))
        {
            throw new ArgumentException($"the output {path} must be a file whose name ends in .gguf");
        }
    }

    // Neutral values are written too, because llama.cpp's defaults are not neutral.
    private static void DescribeSampling(PretrainedModel model, GgufHeader header)
    {
        GenerationOptions options = LanguageModelFolder.ChooseDefaults(model);
        header.Add("general.sampling.sequence", "penalties;temperature;top_k;top_p;min_p");
        header.Add("general.sampling.temp", options.Temperature);
        header.Add("general.sampling.top_k", options.TopK ?? 0);
        header.Add("general.sampling.top_p", options.TopP ?? 1);
        header.Add("general.sampling.min_p", options.MinP);
        if (options.RepetitionPenalty == 1) return;
        header.Add("general.sampling.penalty_repeat", options.RepetitionPenalty);
        header.Add("general.sampling.penalty_last_n", model.Context);
    }
}
