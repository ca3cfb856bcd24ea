using System.Collections.ObjectModel;
using Skein.Data;

namespace Skein.Edge.Runtime;

/// <summary>The outputs of an exported classifier, regressor or anomaly detector, and their conversion to predictions. Immutable.</summary>
internal sealed class PredictionOutputs
{
    public const string Predicted = "prediction", Probabilities = "probabilities", Score = "score";

    private readonly string[] labels;

    /// <exception cref="InvalidDataException">The model has other outputs.</exception>
    public PredictionOutputs(OnnxModel model)
    {
        HasLabel = Has(Predicted, typeof(string));
        bool isDetector = HasLabel && Has(Score, typeof(float));
        labels = isDetector ? [] : model.ReadLabels();
        if (!isDetector && !(labels.Length == 0 ? Has(Predicted, typeof(float)) : HasLabel && Has(Probabilities, typeof(float))))
        {
            throw new InvalidDataException(
                $"{model.Name} is not a classifier or regressor from 'skein export': its outputs are "
                + $"{string.Join(", ", model.Outputs.Select(static output => output.Name))}. Run it with {nameof(OnnxModel)} instead");
        }

        ValueName = isDetector ? Score : HasLabel ? null : Predicted;

        bool Has(string name, Type type) => model.Outputs.Any(output => output.Name == name && output.ElementType == type);
    }

    /// <summary>The classes that have probabilities; empty for regression and anomaly detection.</summary>
    public IReadOnlyList<string> Labels => labels;

    /// <summary>Whether the output <see cref="Predicted"/> holds strings.</summary>
    public bool HasLabel { get; }

    /// <summary>The output that holds <see cref="Prediction.Value"/>; null for a classifier.</summary>
    public string? ValueName { get; }

    /// <summary>The columns that <c>skein predict</c> would write.</summary>
    public string[] Columns =>
        [Predicted, .. labels.Select(static label => $"probability_{label}"), .. ValueName is Score ? [Score] : (string[])[]];

    /// <summary>Returns the values of <see cref="Columns"/>.</summary>
    public object?[] ValuesOf(Prediction prediction) =>
    [
        prediction.Label ?? (object?)prediction.Value, .. labels.Select(label => (object?)prediction.Probabilities[label]),
        .. ValueName is Score ? [prediction.Value] : (object?[])[],
    ];

    /// <summary>Returns the prediction for one row of a batch. An output that the model lacks is empty.</summary>
    public Prediction Decode(int row, string? label, float[] values, float[] probabilities, IReadOnlyList<UnusualValue>? unusual = null)
    {
        Dictionary<string, float>? byLabel = labels.Length == 0 ? null : new(labels.Length);
        for (int at = 0; at < labels.Length; at++) byLabel!.Add(labels[at], probabilities[(row * labels.Length) + at]);
        return new Prediction(
            label, ValueName is null ? null : values[row],
            byLabel ?? (IReadOnlyDictionary<string, float>)ReadOnlyDictionary<string, float>.Empty)
        {
            Unusual = unusual ?? [],
        };
    }

    /// <summary>Runs a model, and returns the predictions for <paramref name="count"/> rows.</summary>
    /// <exception cref="InvalidDataException">The outputs have other sizes.</exception>
    public IEnumerable<Prediction> Run(OnnxModel model, IReadOnlyDictionary<string, OnnxTensor> inputs, int count)
    {
        IReadOnlyDictionary<string, OnnxTensor> outputs = model.Run(inputs);
        OnnxTensor predicted = outputs[Predicted];
        float[] values = ValueName is null ? [] : outputs[ValueName].As<float>();
        float[] probabilities = labels.Length == 0 ? [] : outputs[Probabilities].As<float>();
        if (predicted.Values.Length != count || probabilities.Length != (long)count * labels.Length
            || (ValueName is not null && values.Length != count))
        {
            throw new InvalidDataException($"{model.Name} does not return one prediction for each row, and one probability for each label");
        }

        return Enumerable.Range(0, count).Select(row => Decode(row, (predicted.Values as string[])?[row], values, probabilities));
    }
}
