using System.IO.Compression;
using System.Text;
using Skein.Data.Preprocessing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// A text as samples: windows of so many tokens that do not overlap, each with the same window one token further as labels, [count,
/// context] int64. The last tenth of the tokens is for testing.
/// </summary>
internal static class TextWindows
{
    private const int TestEvery = 10;

    /// <exception cref="InvalidDataException">The file is not Unicode text, or too short.</exception>
    internal static WorkloadData Load(string? file, TextTokenizer tokenizer, int context)
    {
        string text = file is null ? ReadBible() : TextFile.Read(file);
        return FromTokens(TokenCache.Encode(text, tokenizer), context, file ?? "the Bible");
    }

    internal static string ReadBible()
    {
        using Stream resource = typeof(TextWindows).Assembly.GetManifestResourceStream("kjv.txt.gz")!;
        using var reader = new StreamReader(new GZipStream(resource, CompressionMode.Decompress), Encoding.UTF8);
        return reader.ReadToEnd();
    }

    /// <exception cref="InvalidDataException">Either part is too short for one window.</exception>
    internal static WorkloadData FromTokens(IReadOnlyList<int> tokens, int context, string name)
    {
        int test = tokens.Count - HoldOut.Of(1.0 / TestEvery).LatestTokens(tokens.Count);
        if (test <= context)
        {
            throw new InvalidDataException(
                $"{name} is too short: it has {tokens.Count:N0} tokens, and its 10% test split ({test:N0}) cannot fill one context of "
                + $"{context} tokens plus a target; at least {TestEvery * (context + 1):N0} are needed. Use a longer text, or a smaller "
                + "--context");
        }

        using var scope = NewDisposeScope();
        Tensor stream = tensor(Array.ConvertAll([.. tokens], static token => (long)token));
        return new WorkloadData(Windows(stream[..^test]), Windows(stream[^test..]));

        // Both parts are views of the one stream: the tokens are in memory once.
        InMemoryDataset Windows(Tensor part)
        {
            long length = (part.shape[0] - 1) / context * context;
            return new(part.narrow(0, 0, length).view(-1, context), part.narrow(0, 1, length).view(-1, context));
        }
    }
}
