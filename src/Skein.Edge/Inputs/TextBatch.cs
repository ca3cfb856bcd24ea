using Skein.Data;
using Skein.Edge.Runtime;
using Skein.Preprocessing.Inputs;

namespace Skein.Edge.Inputs;

/// <summary>Rows of a BERT model's one text column. A text that is truncated counts as out of range.</summary>
internal sealed class TextBatch(OnnxModel model, PredictionOutputs outputs, BertInput bert, ColumnMonitor monitor, int rows)
    : InputBatch(rows)
{
    // Attention needs memory for each row's length squared, so few rows run at once.
    private const int MaxRows = 16, MaxTokens = 1024;

    private readonly int[][] tokens = [.. Enumerable.Repeat<int[]>([0], rows)];
    private readonly Prediction[] results = new Prediction[rows];

    public override Array? this[int input] => null;

    public override void SetText(int input, int row, string text)
    {
        (tokens[row], bool isTruncated) = bert.Tokenize(text);
        if (isTruncated) Report(row, monitor.Count(UnusualKind.OutOfRange));
    }

    // Rows of similar length run together, because each is padded to the longest.
    public override void Run()
    {
        int[] longestFirst = [.. Enumerable.Range(0, tokens.Length).OrderByDescending(row => tokens[row].Length)];
        for (int start = 0; start < longestFirst.Length;)
        {
            int fitting = Math.Clamp(MaxTokens / tokens[longestFirst[start]].Length, 1, MaxRows);
            int end = Math.Min(start + fitting, longestFirst.Length);
            RunGroup(longestFirst[start..end]);
            start = end;
        }
    }

    public override Prediction Result(int row) => UnusualOf(row) is { } unusual ? results[row] with { Unusual = unusual } : results[row];

    public override void Dispose() { }

    private void RunGroup(int[] group)
    {
        Dictionary<string, OnnxTensor> inputs = RawInputs.OfTokens(BertInput.Pad(Array.ConvertAll(group, row => tokens[row])));
        foreach ((int row, Prediction result) in group.Zip(outputs.Run(model, inputs, group.Length))) results[row] = result;
    }
}
