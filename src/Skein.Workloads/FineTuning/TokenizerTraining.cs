using Skein.Data;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Preprocessing.Plan;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Trains a tokenizer on a sample of a job's training files. The result depends only on their text, so a job gets the same one on any
/// ranks. A resumed job takes that of its run. The files are read at most once, and not at all if a cache has the results.
/// </summary>
/// <remarks>
/// The tokenizer is a byte-level BPE without a normalizer. Its uniform sample has 4 to 32 MiB, by the size of the vocabulary. The sample
/// excludes test and validation files, but not the passages that are held out later.
/// </remarks>
internal sealed class TokenizerTraining
{
    /// <summary>The special tokens, with the ids 0, 1 and 2.</summary>
    public const string EndOfText = "<|endoftext|>", StartOfTurn = "<|im_start|>", EndOfTurn = "<|im_end|>";

    /// <summary>The special tokens and the 256 bytes.</summary>
    public const int SmallestVocabulary = 259;

    // Rarer tokens need more text to be told from chance, and the trainer's memory grows with the sample.
    private const int SampleBytesPerToken = 512, FewestSampleBytes = 4 << 20, MaxSampleBytes = 32 << 20;

    private const string DecisionName = "tokenizer";

    private readonly CorpusFiles files;
    private readonly TableOptions reading;
    private readonly CorpusOptions options;
    private readonly RunDecisions? decisions;
    private CorpusSample? sample;

    private TokenizerTraining(CorpusFiles files, TableOptions reading, CorpusOptions options, RunDecisions? decisions)
    {
        this.files = files;
        this.reading = reading;
        this.options = options;
        this.decisions = decisions;
    }

    /// <summary>Lists the training files, without those for validation and testing. Collective.</summary>
    /// <exception cref="FileNotFoundException">A path matches no text or table.</exception>
    public static TokenizerTraining Open(LanguageData data, FineTuningOptions options)
    {
        var finder = new CorpusFinder(data with { JoinsDocuments = true }, options);
        // Preparing the data repeats the notices.
        var request = new SplitRequest("example", []) { Share = data.ValidationSplit, Rules = options.Rules };
        return new(finder.ChooseSources(request).Training, data.Table, options.Corpus, options.Decisions);
    }

    /// <summary>Returns whether the files are a table of examples, such as chats, rather than documents. Collective.</summary>
    public bool HoldsExamples() => !files.IsText && !DocumentTable.HasColumn(files, reading, options.Group);

    /// <summary>Returns the size of the text in UTF-8, whatever the format and the compression of its files. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad.</exception>
    public long CountBytes() => Remember("size", () => ReadSample().CountCorpusBytes());

    /// <summary>Returns a <c>tokenizer.json</c>. A small corpus may give fewer tokens than the vocabulary allows. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad.</exception>
    public byte[] Train(int vocabulary)
    {
        if (decisions is null) return Learn(vocabulary);
        string text = Remember("digest", () => ReadSample().ComputeDigest());
        string digest = $"{text} {vocabulary}";
        StoredTokenizer? stored = decisions.Find<StoredTokenizer>(DecisionName, digest);
        bool isKnownToAll = !options.Group.Concat(stored is null).Contains(true);
        if (isKnownToAll) return stored!.File;

        byte[] learned = Learn(vocabulary);
        decisions.Set(DecisionName, new StoredTokenizer(learned) { Digest = digest });
        return learned;
    }

    private byte[] Learn(int vocabulary) => Remember($"tokenizer {vocabulary}", () =>
    {
        int bytes = (int)Math.Clamp((long)vocabulary * SampleBytesPerToken, FewestSampleBytes, MaxSampleBytes);
        string[] texts = ReadSample().Gather(bytes);
        ReadingGroup group = options.Group;
        string[] special = [EndOfText, StartOfTurn, EndOfTurn];
        byte[] trained = group.Together(() => group.Rank == 0 ? BytePairTrainer.Train(texts, vocabulary, special) : []);
        return group.Concat(trained);
    });

    private CorpusSample ReadSample() => sample ??= CorpusSample.Read(files, reading, MaxSampleBytes, options);

    private T Remember<T>(string name, Func<T> compute) =>
        CorpusCache.Remember($"{name} {PlanDigest.Compute(reading with { Progress = null })}", files, options, compute);

    private sealed record StoredTokenizer(byte[] File) : Decision;
}
