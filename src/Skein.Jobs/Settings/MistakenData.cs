using System.Text.RegularExpressions;
using Skein.Data.Detection.Annotations;
using Skein.Data.Images;

namespace Skein.Jobs.Settings;

/// <summary>Refuses local data that would be taken for a table, whose errors would blame the target, an option or the weights.</summary>
internal static partial class MistakenData
{
    // A COCO file may start with its licences.
    private const int PeekedCharacters = 1 << 16;

    /// <summary>Checks a job that names neither a task nor an initial model.</summary>
    /// <exception cref="UsageException">The data describes a dataset or a job, or lacks the images that its weights need.</exception>
    public static void Refuse(TaskOptions options)
    {
        if (AnnotatedFolder.IsDatasetFile(options.Data)) RefuseDescription(options);
        if (options is not { Pretrained: { } weights, Target: null } || !Path.Exists(weights)) return;
        // Without images, the weights would be opened as a language model's. A job with such a model may name data on another host.
        if (!File.Exists(Path.Combine(weights, "tokenizer.json"))) RefuseMissing(options.Data);
        if (Path.GetExtension(weights) is ".pth" && Directory.Exists(options.Data) && !ImageSet.Holds(options.Data))
        {
            throw new UsageException($"{options.Data} has no images, which --model {Path.GetFileName(weights)} needs");
        }
    }

    /// <exception cref="UsageException">The path is not a pattern, and does not exist.</exception>
    public static void RefuseMissing(string data)
    {
        if (!data.AsSpan().ContainsAny('*', '?', '{') && !Path.Exists(data)) throw new UsageException($"{data} does not exist");
    }

    private static void RefuseDescription(TaskOptions options)
    {
        bool isJson = Path.GetExtension(options.Data).Equals(".json", StringComparison.OrdinalIgnoreCase);
        // The rows of a table may have fields of any name.
        if (isJson && (options.Target is not null || options.UserColumn is not null || Directory.Exists(options.Pretrained))) return;
        using StreamReader reader = File.OpenText(options.Data);
        var start = new char[PeekedCharacters];
        ReadOnlySpan<char> text = start.AsSpan(0, reader.ReadBlock(start));
        bool hasRowPerLine = text.Contains("}\n{", StringComparison.Ordinal) || text.Contains("}\r\n{", StringComparison.Ordinal);
        if (hasRowPerLine) return;
        if (isJson ? CocoField().IsMatch(text) : YoloField().IsMatch(text))
        {
            throw new UsageException($"{options.Data} describes annotated images: pass --task detection, or --task segmentation for masks");
        }

        if (JobField().IsMatch(text)) throw new UsageException($"{options.Data} describes a job: pass it as --config instead of as data");
    }

    [GeneratedRegex("""\A\s*\{.*"(images|annotations|categories)"\s*:\s*\[\s*\{""", RegexOptions.Singleline)]
    private static partial Regex CocoField();

    [GeneratedRegex("""^["']?(names|nc|train)["']?\s*:""", RegexOptions.Multiline)]
    private static partial Regex YoloField();

    [GeneratedRegex("""(^|\A\s*\{\s*"|^\s+")workload"?\s*:""", RegexOptions.Multiline)]
    private static partial Regex JobField();
}
