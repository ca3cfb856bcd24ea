// An encoder-decoder with attention learns a language that has other words, in reverse order. The model is sharded with ZeRO 3, and the
// loss is the mean over the words of the whole batch, although each rank pads its own sentences.
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

internal static class Translation
{
    private const int Padding = 0, Start = 1, FirstWord = 2, Vocabulary = 12, Width = 32;

    public static async Task<string> TrainAsync(ProcessGroup group)
    {
        var words = new Random(1);               // the same data and model on every rank
        random.manual_seed(1);
        Dataset<Sentences> training = DrawSentences(960, words), test = DrawSentences(100, words);
        using var model = new Translator();
        using var optimizer = optim.Adam(model.parameters(), 0.01);
        using var strategy = new ShardedDataParallel(group);
        var trainer = new Trainer<Sentences>(model, optimizer, batch => ComputeLoss(model, batch))
        {
            Strategy = strategy,
            BatchSize = 32,
            MaxGradientNorm = 1,
        };
        await trainer.FitAsync(training, epochs: 4);
        EvaluationReport report = await trainer.EvaluateAsync(test);
        return $"loss {report.Loss:0.000}, next-word accuracy {report.Metrics["accuracy"]:0.000}";
    }

    // Teacher forcing: the decoder reads the true words, and predicts each next one.
    private static LossSum ComputeLoss(Translator model, Sentences batch)
    {
        long length = batch.Target.shape[1] - 1;
        Tensor logits = model.call(batch.Source, batch.Target.narrow(1, 0, length)).flatten(0, 1);   // [n × length, vocabulary]
        Tensor next = batch.Target.narrow(1, 1, length).flatten();
        LossSum loss = LossSum.CrossEntropy(logits, next, ignoredLabel: Padding);
        return loss.WithMetric("accuracy", () => ((logits.argmax(1).eq(next) & next.ne(Padding)).sum().ToDouble(), loss.Weight));
    }

    private static Dataset<Sentences> DrawSentences(int count, Random words)
    {
        long[][] sources = [.. Enumerable.Range(0, count).Select(_ => DrawSentence())];
        return Dataset.Of(sources, static (some, device) => new Sentences(Pad(some, device), Pad(some.Select(Translate), device)));

        long[] DrawSentence() => [.. Enumerable.Range(0, words.Next(2, 6)).Select(_ => words.NextInt64(FirstWord, Vocabulary))];
    }

    private static long[] Translate(long[] source) => [Start, .. source.Reverse().Select(static word => FirstWord + Vocabulary - 1 - word)];

    private static Tensor Pad(IEnumerable<long[]> sentences, Device device) =>
        nn.utils.rnn.pad_sequence([.. sentences.Select(one => tensor(one, device: device))], batch_first: true, padding_value: Padding);

    private sealed record Sentences(Tensor Source, Tensor Target);

    private sealed class Translator : nn.Module<Tensor, Tensor, Tensor>
    {
        private readonly Embedding sourceWords = nn.Embedding(Vocabulary, Width), targetWords = nn.Embedding(Vocabulary, Width);
        private readonly GRU encoder = nn.GRU(Width, Width, batchFirst: true), decoder = nn.GRU(Width, Width, batchFirst: true);
        private readonly Linear head = nn.Linear(2 * Width, Vocabulary);

        public Translator()
            : base(nameof(Translator)) => RegisterComponents();

        public override Tensor forward(Tensor source, Tensor target)
        {
            (Tensor memory, _) = encoder.call(sourceWords.call(source), null);                   // [n, source length, width]
            Tensor lastWord = source.ne(Padding).sum(1) - 1;
            Tensor summary = memory[arange(source.shape[0], device: source.device), lastWord];   // [n, width]
            (Tensor states, _) = decoder.call(targetWords.call(target), summary.unsqueeze(0));   // [n, target length, width]
            Tensor scores = states.matmul(memory.transpose(1, 2)).masked_fill(source.eq(Padding).unsqueeze(1), -1e9);
            return head.call(cat([states, scores.softmax(2).matmul(memory)], 2));
        }
    }
}
