using Microsoft.ML.OnnxRuntime;

namespace Skein.Benchmarks.Serving;

/// <summary>An exported model on ONNX Runtime alone: one thread, no checks, and code that knows the columns. Not thread-safe.</summary>
internal sealed class BareSession : IDisposable
{
    private static readonly long[] OneRow = [1];

    private readonly InferenceSession session;
    private readonly RunOptions options = new();
    private readonly string[] inputNames, outputNames;
    private readonly float[] numbers = new float[Order.Numbers.Length], results;
    private readonly double[] placed = new double[1];
    private readonly OrtValue[] inputs, outputs;

    public BareSession(string path)
    {
        using var settings = new SessionOptions { IntraOpNumThreads = 1, InterOpNumThreads = 1 };
        session = new InferenceSession(path, settings);
        (inputNames, outputNames) = ([.. session.InputNames], [.. session.OutputNames]);
        string[] expected = IsClassifier ? [.. Order.Numbers, "placed", "region", "shop"] : Order.Numbers;
        if (!inputNames.SequenceEqual(expected)) throw new InvalidOperationException($"the inputs are {string.Join(", ", inputNames)}");
        (inputs, results) = (CreateInputs(), new float[outputNames.Length]);
        outputs = IsClassifier
            ? [CreateText(), OrtValue.CreateTensorValueFromMemory(results, [1, 2])]
            : [OrtValue.CreateTensorValueFromMemory(results, OneRow)];
    }

    private bool IsClassifier => outputNames.Length == 2;

    /// <summary>Predicts with tensors that are created once. Returns the number, or the last class's probability.</summary>
    public float PredictInPlace(Order order)
    {
        Fill(inputs, order);
        session.Run(options, inputNames, inputs, outputNames, outputs);
        if (IsClassifier) outputs[0].GetStringElement(0);
        return results[^1];
    }

    /// <summary>Predicts as ONNX Runtime's tutorials do, with new tensors.</summary>
    public float Predict(Order order)
    {
        OrtValue[] values = CreateInputs();
        Fill(values, order);
        using IDisposableReadOnlyCollection<OrtValue> found = session.Run(options, inputNames, values, outputNames);
        foreach (OrtValue value in values) value.Dispose();
        if (IsClassifier) found[0].GetStringElement(0);
        return found[found.Count - 1].GetTensorDataAsSpan<float>()[^1];
    }

    public void Dispose()
    {
        foreach (OrtValue value in inputs.Concat(outputs)) value.Dispose();
        options.Dispose();
        session.Dispose();
    }

    private static OrtValue CreateText() => OrtValue.CreateTensorWithEmptyStrings(OrtAllocator.DefaultInstance, OneRow);

    private OrtValue[] CreateInputs()
    {
        var values = new OrtValue[inputNames.Length];
        for (int at = 0; at < numbers.Length; at++)
        {
            values[at] = OrtValue.CreateTensorValueFromMemory(OrtMemoryInfo.DefaultInstance, numbers.AsMemory(at, 1), OneRow);
        }

        if (!IsClassifier) return values;
        (values[^1], values[^2], values[^3]) = (CreateText(), CreateText(), OrtValue.CreateTensorValueFromMemory(placed, OneRow));
        return values;
    }

    private void Fill(OrtValue[] values, Order order)
    {
        for (int at = 0; at < numbers.Length; at++) numbers[at] = order.Number(at);
        if (!IsClassifier) return;
        values[^1].StringTensorSetElementAt(order.Shop.AsSpan(), 0);
        values[^2].StringTensorSetElementAt(order.Region.AsSpan(), 0);
        placed[0] = (order.Placed.ToDateTime(TimeOnly.MinValue) - DateTime.UnixEpoch).TotalSeconds;
    }
}
