using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Data;

namespace Skein.Workloads.Language;

/// <summary>
/// Keeps a text's tokens in the data cache, so that only one worker of a machine tokenizes it, and none in the next run. Without a writable
/// cache, every worker tokenizes the text itself.
/// </summary>
internal static class TokenCache
{
    /// <summary>The tokens of <paramref name="text"/>.</summary>
    public static IReadOnlyList<int> Encode(string text, TextTokenizer tokenizer) =>
        // Bytes are their own tokens.
        tokenizer.Vocabulary == 256 ? tokenizer.Encode(text) : Encode(text, tokenizer, DataCache.Default);

    internal static IReadOnlyList<int> Encode(string text, TextTokenizer tokenizer, DataCache cache)
    {
        string key = $"tokens {tokenizer.Name} {Convert.ToHexStringLower(SHA256.HashData(MemoryMarshal.AsBytes(text.AsSpan())))}";
        using IDisposable? reservation = cache.Reserve(key);
        if (Read(cache, key, tokenizer) is { } known) return known;
        int[] tokens = [.. tokenizer.Encode(text)];
        try
        {
            cache.Add(key, tokens.LongLength * sizeof(int), file => file.Write(MemoryMarshal.AsBytes<int>(tokens))).Dispose();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The cache only saves time.
        }

        return tokens;
    }

    private static int[]? Read(DataCache cache, string key, TextTokenizer tokenizer)
    {
        using FileStream? file = cache.Find(key);
        if (file is null) return null;
        int[] tokens = new int[file.Length / sizeof(int)];
        file.ReadExactly(MemoryMarshal.AsBytes(tokens.AsSpan()));
        return Array.TrueForAll(tokens, token => token >= 0 && token < tokenizer.Vocabulary) ? tokens : null;
    }
}
