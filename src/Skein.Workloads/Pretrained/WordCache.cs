using System.Collections.Concurrent;
using System.Runtime.CompilerServices;
using System.Text.Json.Nodes;
using Skein.Workloads.Language;

namespace Skein.Workloads.Pretrained;

/// <summary>
/// Remembers the token ids of words, and passes only the new words of a text to the library, in one call. A word ends before a space that
/// follows a visible character. The usual byte-level tokenizers always cut there, so the ids are those of the whole text. Thread-safe.
/// </summary>
/// <param name="file">The vocabulary.</param>
/// <param name="encode">Calls the library, which adds no special tokens.</param>
internal sealed class WordCache(TokenizerFile file, Func<string, int[]> encode)
{
    // A byte-level vocabulary spells a space with this letter.
    private const char SpaceLetter = '\u0120';

    // About 40 MB.
    private const int MaxWords = 1 << 18;
    private const int LongestWord = 32;

    private static readonly string[] ContextFlags = ["single_word", "lstrip", "rstrip"];

    private readonly ConcurrentDictionary<string, int[]> known = new(StringComparer.Ordinal);
    private int additions;

    /// <summary>Returns whether a <c>tokenizer.json</c> encodes each word without regard to its neighbors.</summary>
    public static bool Suits(SettingsFile content)
    {
        JsonObject[] steps = [.. TokenizerClass.Steps(content["pre_tokenizer"])];
        bool isByteLevel = steps is [.., var last] && IsOfType(last, "ByteLevel") && !IsSet(last, "add_prefix_space");
        if (!isByteLevel) return false;
        bool cutsWords = IsSet(steps[^1], "use_regex")
            ? steps[..^1].All(static step => IsOfType(step, "Digits"))
            : steps is [var split, _] && HasKnownPattern(split);
        bool keepsSpaces = TokenizerClass.Steps(content["normalizer"]).All(static step => IsOfType(step, "NFC"));
        bool isDeterministic = content["model"] is JsonObject model && IsOfType(model, "BPE") && model["dropout"] is null;
        IEnumerable<JsonObject> added = (content["added_tokens"] as JsonArray ?? []).OfType<JsonObject>();
        return cutsWords && keepsSpaces && isDeterministic && !added.Any(MaySpanWords);
    }

    /// <summary>Returns the ids that the library would give a text.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public int[] Encode(string text)
    {
        var lookup = known.GetAlternateLookup<ReadOnlySpan<char>>();
        var cached = new List<int>(text.Length / 3);
        List<NewWord> words = [];
        for (int start = 0; start < text.Length;)
        {
            int end = FindEndOfWord(text, start);
            if (lookup.TryGetValue(text.AsSpan(start..end), out int[]? ids)) cached.AddRange(ids.AsSpan());
            else words.Add(new(text[start..end], cached.Count));
            start = end;
        }

        return words.Count == 0 ? [.. cached] : InsertWords([.. cached], words) ?? encode(text);
    }

    private static bool IsOfType(JsonObject step, string type) => step["type"]?.ToString() == type;

    private static bool IsSet(JsonObject fields, string flag) => fields[flag]?.ToString() == "true";

    private static bool HasKnownPattern(JsonObject split)
    {
        string? pattern = (split["pattern"] as JsonObject)?["Regex"]?.ToString();
        bool isolatesMatches = IsOfType(split, "Split") && split["behavior"]?.ToString() == "Isolated";
        return isolatesMatches && pattern is BytePairTrainer.WordPattern or TokenizerClass.QwenWords or TokenizerClass.Llama3Words;
    }

    private static bool MaySpanWords(JsonObject token) =>
        ContextFlags.Any(flag => IsSet(token, flag)) || $"{token["content"]}".AsSpan().ContainsAny(' ', SpaceLetter);

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static int FindEndOfWord(string text, int start)
    {
        int end = start + 1;
        while (end < text.Length && (text[end] != ' ' || char.IsWhiteSpace(text[end - 1]))) end++;
        return end;
    }

    /// <summary>Encodes the new words, and puts their ids among the cached ones. Returns null if the vocabulary loses spaces.</summary>
    private int[]? InsertWords(int[] cached, List<NewWord> words)
    {
        string joined = string.Concat(words.Select(static word => word.Text));
        int[] encoded = encode(joined);
        int[] spaces = Array.ConvertAll(encoded, id => file.TextOf(id).AsSpan().Count(SpaceLetter));
        if (spaces.Sum() != joined.AsSpan().Count(' ')) return null;

        var all = new List<int>(cached.Length + encoded.Length);
        int copied = 0;
        int start = 0;
        foreach (NewWord word in words)
        {
            int[] ids = encoded[start..(start + CountTokens(word.Text, spaces.AsSpan(start)))];
            Remember(word.Text, ids);
            all.AddRange(cached.AsSpan(copied..word.Position));
            all.AddRange(ids);
            copied = word.Position;
            start += ids.Length;
        }

        all.AddRange(cached.AsSpan(copied));
        return [.. all];
    }

    // The next word starts with a space, so its first token is the one that exceeds this word's spaces.
    private static int CountTokens(string word, ReadOnlySpan<int> spacesOfTokens)
    {
        int remaining = word.AsSpan().Count(' ');
        for (int token = 0; token < spacesOfTokens.Length; token++)
        {
            remaining -= spacesOfTokens[token];
            if (remaining < 0) return token;
        }

        return spacesOfTokens.Length;
    }

    private void Remember(string word, int[] ids)
    {
        if (word.Length > LongestWord || !known.TryAdd(word, ids)) return;
        // Starting over follows a corpus from one language to the next.
        if (Interlocked.Increment(ref additions) % MaxWords == 0) known.Clear();
    }

    /// <summary>A word that is not cached, and the number of cached ids before it.</summary>
    private readonly record struct NewWord(string Text, int Position);
}
