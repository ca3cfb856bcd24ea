using System.Text;
using System.Text.Json;
using Skein.Core.Files;

namespace Skein.Workloads.Trees;

/// <summary>
/// Stores the state of a <see cref="TreeLearner"/>. Small trees are a string in a JSON object. Large ones follow a line of JSON as plain
/// text, because a JSON string ends at 166 MB.
/// </summary>
internal static class TreeState
{
    private const string Source = "the checkpoint";

    private static readonly StoredFormat Format = new("skein-trees-state", 1);

    /// <param name="progress">The state of early stopping.</param>
    /// <param name="all">The trees, also those after the best round.</param>
    /// <param name="model">Has their features.</param>
    public static byte[] Pack(TreeLearner.Progress progress, TreeText all, TreeModel model)
    {
        IEnumerable<string> text = all.Format(model.Features, model.Scores);
        if (text.Sum(static piece => (long)piece.Length) <= ModelSizes.Current.LargestInJson)
        {
            return JsonSerializer.SerializeToUtf8Bytes(new Small(progress, string.Concat(text)));
        }

        string header = JsonSerializer.Serialize(new Header(Format.Name, Format.Version, progress), ModelDescription.Line);
        return Encode(text.Prepend(header + '\n'));
    }

    /// <summary>Gives a model all trees of a state, and returns the rest of it.</summary>
    /// <exception cref="InvalidDataException">The state is damaged, of another model, or from a newer version of Skein.</exception>
    public static TreeLearner.Progress Unpack(byte[] saved, TreeModel model)
    {
        try
        {
            // JSON escapes the line breaks of small trees.
            int headerEnd = Array.IndexOf(saved, (byte)'\n');
            TreeLearner.Progress? progress = headerEnd < 0 ? UnpackSmall(saved, model) : UnpackLarge(saved, headerEnd, model);
            bool isValid = progress is { Inherited: >= 0, Best: >= 0 } && progress.Best <= model.Rounds;
            return isValid ? progress! : throw new JsonException("its best round is not among its trees");
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{Source} is damaged or belongs to another model: {error.Message}", error);
        }
    }

    /// <summary>Returns the pieces of a text in UTF-8, without joining them first.</summary>
    public static byte[] Encode(IEnumerable<string> pieces)
    {
        string[] all = [.. pieces];
        var bytes = new byte[all.Sum(Encoding.UTF8.GetByteCount)];
        int written = 0;
        foreach (string piece in all) written += Encoding.UTF8.GetBytes(piece, bytes.AsSpan(written));
        return bytes;
    }

    private static TreeLearner.Progress? UnpackSmall(byte[] saved, TreeModel model)
    {
        Small? state = JsonSerializer.Deserialize<Small>(saved);
        using var text = new StringReader(state?.Trees ?? "");
        model.Read(text, Source);
        return state?.Progress;
    }

    private static TreeLearner.Progress UnpackLarge(byte[] saved, int headerEnd, TreeModel model)
    {
        ReadOnlySpan<byte> line = saved.AsSpan(0, headerEnd);
        Format.Check(Source, line);
        Header? header = JsonSerializer.Deserialize<Header>(line, ModelDescription.Line);
        if (header?.Format != Format.Name) throw new JsonException($"its 'format' is not \"{Format.Name}\"");

        using var text = new StreamReader(new MemoryStream(saved, headerEnd + 1, saved.Length - headerEnd - 1));
        model.Read(text, Source);
        return header.Progress;
    }

    private sealed record Small(TreeLearner.Progress Progress, string Trees);

    private sealed record Header(string Format, int Version, TreeLearner.Progress Progress);
}
