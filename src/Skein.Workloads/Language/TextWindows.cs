using System.IO.Compression;
using System.Text;
using Skein.Collectives.Files;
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

    // The text becomes one string, which holds at most 2^30 characters.
    private const int MaxTextBytes = 1_000_000_000;
    private static readonly UTF8Encoding Strict = new(encoderShouldEmitUTF8Identifier: false, throwOnInvalidBytes: true);

    /// <exception cref="InvalidDataException">The file is no UTF-8, or too short.</exception>
    internal static WorkloadData Load(string? file, TextTokenizer tokenizer, int context)
    {
        string text = file is null ? ReadBible() : Read(file);
        return Split(TokenCache.Encode(text, tokenizer), context, file ?? "the Bible");
    }

    internal static string ReadBible()
    {
        using Stream resource = typeof(TextWindows).Assembly.GetManifestResourceStream("kjv.txt.gz")!;
        using var reader = new StreamReader(new GZipStream(resource, CompressionMode.Decompress), Strict);
        return reader.ReadToEnd();
    }

    /// <exception cref="InvalidDataException">Either part is too short for one window.</exception>
    internal static WorkloadData Split(IReadOnlyList<int> tokens, int context, string name)
    {
        int test = tokens.Count / TestEvery;
        if (test <= context)
        {
            throw new InvalidDataException(
                $"{name} is too short: it has {tokens.Count:N0} tokens, and its 10% test split ({test:N0}) cannot fill one context of "
                + $"{context} tokens plus a target; at least {TestEvery * (context + 1):N0} are needed. Use a longer text, or a smaller "
                + "--context");
        }

        using Tensor stream = tensor(Array.ConvertAll([.. tokens], static token => (long)token));
        return new WorkloadData(Windows(stream[..^test]), Windows(stream[^test..]));

        // Both parts are views of the one stream: the tokens are in memory once.
        InMemoryDataset Windows(Tensor part)
        {
            using (part)
            {
                long count = (part.shape[0] - 1) / context;
                return new InMemoryDataset(Rows(0), Rows(1));

                Tensor Rows(long offset)
                {
                    using Tensor range = part.narrow(0, offset, count * context);
                    return range.view(count, context);
                }
            }
        }
    }

    internal static string Read(string file)
    {
        // Read as bytes: ReadAllText would follow the byte order mark of another encoding.
        ReadOnlySpan<byte> bytes = BoundedFile.ReadAllBytes(file, MaxTextBytes);
        if (bytes.StartsWith(Encoding.UTF8.Preamble)) bytes = bytes[Encoding.UTF8.Preamble.Length..];
        if (bytes.StartsWith(Encoding.Unicode.Preamble) || bytes.StartsWith(Encoding.BigEndianUnicode.Preamble))
        {
            throw new InvalidDataException($"the text {file} is not UTF-8: it starts with a UTF-16 byte order mark; save it as UTF-8");
        }

        // UTF-16 and UTF-32 without a mark can be valid UTF-8. A few stray zeros are not a reason to refuse a text.
        if (bytes.Count((byte)0) > bytes.Length / 100)
        {
            throw new InvalidDataException($"the text {file} is not UTF-8: it has many zero bytes, as UTF-16 does; save it as UTF-8");
        }

        try
        {
            return Strict.GetString(bytes);
        }
        catch (DecoderFallbackException error)
        {
            throw new InvalidDataException($"the text {file} is not UTF-8: {error.Message}", error);
        }
    }
}
