namespace Skein.Workloads.Benchmark;

/// <summary>Writes a corpus of invented words. Their frequencies follow Zipf's law, so a model's loss falls from the first step.</summary>
internal static class GeneratedText
{
    private const string Letters = "abcdefghijklmnopqrstuvwxyz";
    private const int ShortestWord = 3, LongestWord = 8, LineWords = 16;

    /// <summary>Writes so many words, varied enough for a tokenizer to fill its vocabulary.</summary>
    public static void Write(string file, long words, int vocabulary, CancellationToken cancellationToken)
    {
        var random = new Random(0);
        string[] lexicon = new string[vocabulary];
        foreach (ref string word in lexicon.AsSpan()) word = random.GetString(Letters, random.Next(ShortestWord, LongestWord + 1));
        using var text = new StreamWriter(file);
        for (long written = 1; written <= words; written++)
        {
            cancellationToken.ThrowIfCancellationRequested();
            int rank = (int)Math.Pow(lexicon.Length, random.NextDouble());
            text.Write(lexicon[rank - 1]);
            text.Write(written % LineWords == 0 ? '\n' : ' ');
        }
    }
}
