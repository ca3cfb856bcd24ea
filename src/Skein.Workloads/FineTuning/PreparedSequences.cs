using System.Collections;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>A language model's training and test data, checked and tokenized.</summary>
internal sealed class PreparedSequences
{
    public const string PlainText = "text";

    private const double DefaultSplit = 0.1;

    // The tokenizer needs several hundred bytes per token, so a long text is encoded in pieces that end at line breaks.
    private const int PieceLength = 1 << 20;

    private readonly PretrainedModel model;
    private readonly int context;
    private readonly List<string> notes = [];
    private ChatTemplate? template;

    /// <exception cref="InvalidDataException">The data is bad or too small, or the chat template is missing or unsupported.</exception>
    public PreparedSequences(PretrainedModel model, LanguageData data, int context)
    {
        (this.model, this.context) = (model, context);
        double fraction = data.ValidationSplit ?? DefaultSplit;
        if (fraction is not (> 0 and < 1)) throw new ArgumentException($"the validation split is {fraction}, not between 0 and 1");
        (Format, List<TokenSequence> all) = Read(data.Path, data.Table);
        (IReadOnlyList<TokenSequence> training, IReadOnlyList<TokenSequence> test) = data.TestData == data.Path ? (all, all)
            : data.TestData is { } path ? (all, Read(path, data.Table).Rows)
            : Format == PlainText ? SplitText(all[0].Tokens, fraction)
            : new ValidationSplit([all.Count], fraction, data.Seed).Divide(all, static _ => 0, data.Path);
        (Training, Test) = ([.. training.SelectMany(Windows)], [.. test.SelectMany(Windows)]);
        if (Training.Count == 0 || Test.Count == 0)
        {
            throw new InvalidDataException(
                $"{data.Path} is too small to train on one part and test on another: add data, or pass --test-data");
        }

        long tokens = Training.Sum(static sequence => sequence.Tokens.Length - 1L);
        long learned = Training.Sum(static sequence => (long)sequence.LearnedTokens);
        Report = DataReport.Printable(
        [
            $"{data.Path}: {Training.Count:N0} training and {Test.Count:N0} test sequences of up to {context:N0} tokens",
            $"  {"model",-11} {model.Folder} ({model.ModelType})",
            $"  {Format,-11} {tokens:N0} training tokens, with a loss on {(learned == tokens ? "all" : $"{learned:N0} in the answers")}",
            .. notes,
        ]);
    }

    /// <summary><see cref="PlainText"/>, or a format of <see cref="ExampleReader"/>.</summary>
    public string Format { get; }

    public IReadOnlyList<TokenSequence> Training { get; }

    public IReadOnlyList<TokenSequence> Test { get; }

    public IReadOnlyList<string> Report { get; }

    /// <summary>The lines of the report about skipped and truncated rows.</summary>
    public IReadOnlyList<string> Notes => notes;

    private PretrainedTokenizer Tokenizer => model.Tokenizer;

    private static bool IsPlainText(string path) =>
        File.Exists(path) && Path.GetExtension(path).ToUpperInvariant() is ".TXT" or ".TEXT" or ".MD" or ".RST" or "";

    private static (IReadOnlyList<TokenSequence>, IReadOnlyList<TokenSequence>) SplitText(int[] tokens, double fraction)
    {
        int test = Math.Min(tokens.Length, Math.Max(2, (int)(tokens.Length * fraction)));
        return ([new(tokens[..^test], null)], [new(tokens[^test..], null)]);
    }

    // Consecutive windows share one token, so that every token but the first is predicted once.
    private IEnumerable<TokenSequence> Windows(TokenSequence sequence) => sequence.IsLearned is not null ? [sequence] :
        from window in Enumerable.Range(0, (sequence.Tokens.Length - 1 + context - 1) / context)
        let start = window * context
        select new TokenSequence(sequence.Tokens[start..Math.Min(sequence.Tokens.Length, start + context + 1)], null);

    private (string Format, List<TokenSequence> Rows) Read(string path, TableOptions options)
    {
        if (IsPlainText(path))
        {
            new LanguageOptions { TextFile = path }.Validate();
            return (PlainText, [new(EncodeLong(TextFile.Read(path)), null)]);
        }

        var reader = new ExampleReader(Table.Open(path, options));
        int truncated = 0, longest = 0;
        List<TokenSequence> rows = reader.Read(example =>
        {
            TokenSequence whole = Encode(example);
            if (whole.IsLearned is null || whole.Tokens.Length <= context + 1) return whole;
            (truncated, longest) = (truncated + 1, Math.Max(longest, whole.Tokens.Length - 1));
            return whole with { Tokens = whole.Tokens[..(context + 1)] };
        });
        int count = rows.Count, dropped = rows.RemoveAll(static row => row.IsLearned is not null && row.LearnedTokens == 0);
        if (reader.Skipped > 0) notes.Add($"note: skipped {reader.Skipped:N0} bad row(s) of {path}");
        string cut = $"{truncated:N0} of {count:N0} examples of {path} are truncated to {context:N0} tokens (the longest has {longest:N0})"
            + (dropped > 0 ? $", and {dropped:N0} are left out because no answer remains" : "")
            + $"; --context allows up to {model.Context:N0}";
        if (truncated > 0) notes.Add($"warning: {cut}");
        return rows.Count > 0 ? (reader.Format, rows) : throw new InvalidDataException(truncated > 0 ? cut : $"{path} has no usable rows");
    }

    private TokenSequence Encode(Example example)
    {
        switch (example)
        {
            case CompletionExample(var prompt, var completion):
                int[] tokens = Ended(Tokenizer.Encode(prompt + completion));
                return Learning(tokens, [SharedLength(tokens, Tokenizer.Encode(prompt))..tokens.Length]);
            case ChatExample(var messages, var first):
                if (!messages.Skip(Math.Max(1, first)).Any(static message => message.Role == ChatTemplate.Assistant))
                {
                    throw new FormatException("the conversation has no assistant message after its first, so there is nothing to learn");
                }

                template ??= ChatTemplate.Of(model);
                (string text, List<Range> answers) = template.RenderWithAnswers(messages, first);
                int[] chat = [.. Tokenizer.Encode(text, addSpecialTokens: false)];
                return Learning(chat, answers.Select(answer => TokensBefore(answer.Start)..TokensBefore(answer.End)));

                int TokensBefore(Index end) => SharedLength(chat, Tokenizer.Encode(text[..end], addSpecialTokens: false));
            default:
                return new(Ended(EncodeLong(((DocumentExample)example).Text)), null);
        }

        // A token that straddles the start of an answer belongs to the answer.
        static int SharedLength(int[] whole, IReadOnlyList<int> start) => whole.AsSpan().CommonPrefixLength([.. start]);
    }

    private static TokenSequence Learning(int[] tokens, IEnumerable<Range> answers)
    {
        var isLearned = new BitArray(tokens.Length);
        foreach (Range answer in answers)
        {
            for (int at = answer.Start.Value; at < answer.End.Value; at++) isLearned[at] = true;
        }

        var sequence = new TokenSequence(tokens, isLearned);
        return sequence.LearnedTokens > 0 ? sequence : throw new FormatException("the answer has no tokens");
    }

    // The model must learn to stop.
    private int[] Ended(IReadOnlyList<int> tokens) =>
        Tokenizer.EosToken is { Id: var end } && (tokens.Count == 0 || tokens[^1] != end) ? [.. tokens, end] : [.. tokens];

    private int[] EncodeLong(string text)
    {
        List<int> tokens = [];
        for (int start = 0, end; start < text.Length; start = end)
        {
            int lineEnd = text.Length - start > PieceLength ? text.IndexOf('\n', start + PieceLength) : -1;
            end = lineEnd < 0 ? text.Length : lineEnd + 1;
            tokens.AddRange(Tokenizer.Encode(text[start..end], addSpecialTokens: start == 0));
        }

        return [.. tokens];
    }
}
