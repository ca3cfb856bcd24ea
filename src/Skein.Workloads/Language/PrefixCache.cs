using Skein.Workloads.Transformers;

namespace Skein.Workloads.Language;

/// <summary>
/// Lets a text copy the keys and values of its prompt's start from a running or finished text, instead of computing them. It owns the
/// caches of the finished texts. Not thread-safe.
/// </summary>
/// <remarks>
/// Only whole chunks of a prompt are shared. Every text reads those in passes of the same shape, so a copy has the bits that the text would
/// have computed. Generated tokens and a prompt's last, shorter chunk are rounded differently, and are read again.
/// </remarks>
/// <param name="chunkTokens">The number of a prompt's tokens in each pass.</param>
/// <param name="shortContext">The model's <see cref="Gpt.ShortContext"/>.</param>
/// <param name="maxBytes">The memory for the caches of finished texts. The oldest are freed first.</param>
internal sealed class PrefixCache(int chunkTokens, int? shortContext, long maxBytes)
{
    private readonly Dictionary<KeyValueCache, int[]> prompts = [];
    private readonly List<KeyValueCache> finished = [];
    private long bytes;

    /// <summary>Empties a cache, which is to read a prompt.</summary>
    public void Start(KeyValueCache cache, int[] prompt)
    {
        cache.StartPrompt(prompt.Length);
        prompts[cache] = prompt;
    }

    /// <summary>Advances a cache within its prompt as far as any other allows. The last token stays unread, for its logits.</summary>
    public void CatchUp(KeyValueCache cache)
    {
        KeyValueCache source = prompts.Keys.MaxBy(other => CountShared(other, cache))!;
        int tokens = Math.Min(CountShared(source, cache), RoundDown(cache.PromptLength - 1));
        if (tokens > cache.Length) cache.CopyPrefix(source, tokens);
    }

    /// <summary>Takes over the cache of a text that has ended.</summary>
    public void Retain(KeyValueCache cache)
    {
        // Otherwise it would keep the memory of the texts that were generated with it.
        if (CountReusable(cache) > 0) cache.Unstack();
        bytes += cache.Bytes;
        finished.Add(cache);
        if (CountReusable(cache) == 0 || cache.Bytes > maxBytes)
        {
            Free(cache);
            return;
        }

        // A conversation's latest turn replaces its earlier ones.
        finished.FindAll(old => old != cache && CountShared(cache, old) >= CountReusable(old)).ForEach(Free);
        while (bytes > maxBytes) Free(finished[0]);
    }

    /// <summary>Frees the caches of the finished texts, and forgets the others.</summary>
    public void Clear()
    {
        while (finished.Count > 0) Free(finished[^1]);
        prompts.Clear();
    }

    private int RoundDown(int tokens) => tokens / chunkTokens * chunkTokens;

    private int CountReusable(KeyValueCache cache) => RoundDown(Math.Min(cache.Length, cache.PromptLength));

    // The tokens of the target's prompt that the source can supply.
    private int CountShared(KeyValueCache source, KeyValueCache target)
    {
        bool hasSameFrequencies = (source.PromptLength > shortContext) == (target.PromptLength > shortContext);
        return hasSameFrequencies ? RoundDown(prompts[source].AsSpan(0, CountReusable(source)).CommonPrefixLength(prompts[target])) : 0;
    }

    private void Free(KeyValueCache cache)
    {
        bytes -= cache.Bytes;
        finished.Remove(cache);
        prompts.Remove(cache);
        cache.Dispose();
    }
}
