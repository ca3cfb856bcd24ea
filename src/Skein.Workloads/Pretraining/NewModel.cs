using System.Numerics;
using System.Text.Json.Nodes;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Pretraining;

/// <summary>Chooses the tokenizer, the dimensions and the context length of a model that starts from random weights.</summary>
/// <param name="job">The job.</param>
/// <param name="request">Its parsed options.</param>
/// <param name="notices">Receives the notes for the user.</param>
internal sealed class NewModel(TaskOptions job, PretrainingRequest request, List<Notice> notices)
{
    private const double BytesPerToken = 4;

    // The smallest default still has enough layers for a pipeline, and the largest fits into a laptop's memory.
    private const long SmallestDefault = 500_000, LargestDefault = 20_000_000;

    // A large given vocabulary must leave room for embeddings of a useful width.
    private const int MinParametersPerEntry = 100;

    // A rarer token would hardly be learned.
    private const int MinBytesPerEntry = 200;

    private const int SmallestVocabulary = 512, LargestVocabulary = 32_768;

    // Not the budget: a run that is resumed with more tokens keeps its model.
    private readonly ResolvedGroup stored =
        job.Resolved.Open("size", [$"{request.Parameters}", $"{job.Vocabulary}", $"{Path.GetFileName(job.Tokenizer)}"]);

    /// <summary>Returns the model and the context length to train with. It creates no weights. Collective.</summary>
    public (PretrainedModel Model, int Context) Create(LanguageData data, FineTuningOptions options)
    {
        var corpus = TokenizerTraining.Open(data, options);
        long bytes = corpus.CountBytes();
        ModelConfig? given = request.Config is null ? null : ModelConfig.Of(request.Config);
        double tokens = request.Tokens ?? bytes / BytesPerToken;
        long parameters = given?.CountParameters() ?? request.Parameters ?? ChooseParameters(Math.Min(tokens, bytes / BytesPerToken));
        // A text is cut into windows, but a long example would lose its answer.
        bool holdsExamples = corpus.HoldsExamples();
        int suitedContext = holdsExamples ? FineTuningOptions.DefaultContext : ChooseContext(parameters, tokens);
        int usualContext = stored.Choose("context", Math.Min(suitedContext, given?.Shape.Context ?? int.MaxValue));
        int context = job.Context ?? usualContext;

        bool isFullSize = IsFullSize(parameters, tokens);
        int? vocabulary = job.Tokenizer is null or NewTokenizer.Bytes ? ChooseVocabulary(parameters, bytes, isFullSize) : null;
        NewTokenizer tokenizer = vocabulary is { } wanted
            ? NewTokenizer.Train(corpus, wanted)
            : job.Group.Together(() => NewTokenizer.Read(job.Tokenizer!, notices));
        int embeddings = CountEmbeddings(tokenizer);
        // A sample of the corpus yields fewer tokens, but must give the plan of the real model.
        embeddings = Math.Max(embeddings, stored.Choose("embeddings", isFullSize ? vocabulary ?? 0 : 0));
        JsonObject config = request.Config?.Fields.DeepClone().AsObject() ?? ChooseSize(parameters, embeddings).ToConfig(context);
        config["vocab_size"] = embeddings;
        config["bos_token_id"] = tokenizer.Start?.Id;
        config["eos_token_id"] = tokenizer.End.Id;
        config["pad_token_id"] = null;
        var model = PretrainedModel.CreateUntrained(job.Pretrained ?? "the new model", config, tokenizer.ListFiles());
        job.Group.CheckSame("the tokenizer", $"the checksum {FineTunedModel.TokenizerChecksum(model)}");
        return (model, context);
    }

    // Such a run takes the context and the vocabulary of nanochat.
    private static bool IsFullSize(long parameters, double tokens) =>
        parameters >= LlamaSize.LargeParameters && tokens >= PretrainingBatch.AnchorBudget;

    // A short run gains more from many steps than from long windows, and attention would take most of a small model's time.
    private static int ChooseContext(long parameters, double tokens)
    {
        if (IsFullSize(parameters, tokens)) return 2048;
        if (tokens < 5e6) return 64;
        if (tokens < 5e7 || parameters < 5e6) return 128;
        return tokens < 5e8 || parameters < 5e7 ? 256 : 1024;
    }

    private static long ChooseParameters(double tokens) =>
        Math.Clamp((long)(tokens / PretrainingRecipe.TokensPerParameter), SmallestDefault, LargestDefault);

    private int ChooseVocabulary(long parameters, long bytes, bool isFullSize)
    {
        const int Fewest = TokenizerTraining.SmallestVocabulary;
        if (job.Tokenizer == NewTokenizer.Bytes) return Fewest;
        if (job.Vocabulary is { } given) return given;
        if (request.Config?.Count("vocab_size") is { } declared) return Math.Max(declared, Fewest);

        // Embeddings and head then hold about a third of the parameters.
        double wanted = Math.Min(2 * Math.Sqrt(parameters), (double)bytes / MinBytesPerEntry);
        int powerOfTwo = 1 << BitOperations.Log2((uint)Math.Clamp(wanted, SmallestVocabulary, LargestVocabulary));
        return stored.Choose("vocabulary", isFullSize ? LargestVocabulary : powerOfTwo);
    }

    private LlamaSize ChooseSize(long parameters, int embeddings)
    {
        if (request.Parameters is null) parameters = Math.Max(parameters, (long)MinParametersPerEntry * embeddings);
        return LlamaSize.Fit(parameters, embeddings).Resolve(stored);
    }

    private int CountEmbeddings(NewTokenizer tokenizer)
    {
        int tokens = tokenizer.Vocabulary;
        if (tokens < job.Vocabulary)
        {
            notices.Add(NoticeCode.ChangedVocabulary, $"--vocabulary is {job.Vocabulary:N0}, but the text yields only {tokens:N0} tokens");
        }

        if (request.Config?.Count("vocab_size") is not { } declared) return tokens;
        // Published configurations pad their embeddings.
        if (declared == tokens || (declared > tokens && job.Vocabulary is null)) return declared;
        notices.Add(NoticeCode.ChangedVocabulary,
            $"{job.Model} has a 'vocab_size' of {declared:N0}, which is changed to the tokenizer's {tokens:N0}");
        return tokens;
    }
}
