using System.Text;
using System.Text.Json;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Edge.Federation;

namespace Skein.Export.Models;

/// <summary>Wraps a network in its preprocessing, its labels and its metadata.</summary>
internal sealed class ModelGraph
{
    public const string Prediction = "prediction", Probabilities = "probabilities", BatchAxis = "batch";

    // Another filter gives the network other pixels than it was trained on.
    public const string ImageResizeKey = "skein.image_resize", ImageResize =
        "stretch the whole image to the input's size with antialiased bilinear filtering: Pillow's BILINEAR, or PyTorch's antialias=True";

    private static readonly JsonSerializerOptions Json = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };

    private readonly ModelDescription description;
    private readonly InputFormat format;

    /// <param name="description">The model.</param>
    /// <param name="format">Its input.</param>
    /// <param name="outputShape">The shape of the network's output, with -1 for dynamic sizes.</param>
    public ModelGraph(ModelDescription description, InputFormat format, IReadOnlyList<long> outputShape)
    {
        // A user's workload may have classes without names.
        if (description is { Task: ModelTasks.Classification, Labels.Count: 0 } && outputShape is [_, > 1 and var classes])
        {
            description = description with { Labels = [.. GraphBuilder.Axes(0, classes).Select(static label => $"{label}")] };
        }

        (this.description, this.format) = (description, format);
        Target? target = format.Outputs is null ? TargetOf(description) : null;
        Target = target is not null && outputShape.Skip(1).Aggregate(1L, static (a, b) => a * b) == target.Width ? target : null;
    }

    /// <summary>What the model predicts; null if the file returns the network's output unchanged.</summary>
    public Target? Target { get; }

    /// <summary>Whether a model of two classes has the initializers of <see cref="ModelThreshold"/>, which a device replaces.</summary>
    public bool HasOpenThreshold { get; init; }

    public bool IsLanguageModel => description.Task == ModelTasks.LanguageModel;

    /// <summary>The names of the file's outputs if there is no <see cref="Target"/>.</summary>
    public string[] RawOutputs =>
        format.Outputs?.Parts.Select(static part => part.Name).ToArray() ?? [IsLanguageModel ? "logits" : "output"];

    /// <summary>Returns what a model predicts; null unless it classifies or regresses.</summary>
    public static Target? TargetOf(ModelDescription description) => description.Task switch
    {
        not (ModelTasks.Classification or ModelTasks.Regression) => null,
        _ when description.Preprocessing?["target"] is { } stored => stored.Deserialize<Target>(Json),
        _ => new Target("label") { Labels = description.Labels },
    };

    /// <summary>Runs an exported file, and returns the probabilities or the numbers of the rows.</summary>
    /// <exception cref="InvalidDataException">The file's graph does not match its metadata.</exception>
    public static float[] Predict(OnnxModel model, IReadOnlyDictionary<string, OnnxTensor> inputs, Target target) =>
        model.RunRows(inputs, target.IsClassification ? Probabilities : Prediction, target.Width);

    /// <summary>Returns the complete model for a network with one input and one output. The network is not modified.</summary>
    public ModelProto Around(ModelProto network)
    {
        string[] outputs = Target is null ? RawOutputs : Target.IsClassification ? [Prediction, Probabilities] : [Prediction];
        var graph = new GraphBuilder([.. format.Names, .. outputs]) { Scope = "preprocessing" };
        Value result = graph.Inline(network, format.Preprocess(graph))[0];
        graph.Scope = "decoding";
        if (format.Outputs is { } layout)
        {
            foreach ((string name, var dtype, long[] shape, long offset, long width) in layout.Parts)
            {
                Value part = result.Slice(1, offset, offset + width).Reshape([-1, .. shape]).Cast(OnnxFormat.TypeOf(dtype));
                graph.Output(name, part, [BatchAxis, .. shape.Cast<object>()]);
            }
        }
        else if (Target is null)
        {
            graph.Output(RawOutputs[0], result, network.Graph.Output[0].Type.TensorType.Shape.Dim.Select(static size =>
                size.DimParam.Length > 0 ? (object)size.DimParam : size.DimValue));
        }
        else if (Target.IsClassification)
        {
            Value probabilities = Calibrate(Target, result.Cast(DataType.Float)).Op("Softmax");
            graph.Output(Prediction, graph.Strings(Target.Labels, "/labels").Gather(Decide(Target, probabilities), 0), BatchAxis);
            graph.Output(Probabilities, probabilities, BatchAxis, (long)Target.Width);
        }
        else
        {
            Value number = (result.Cast(DataType.Float).Reshape(-1) * Target.Spread) + Target.Center;
            graph.Output(Prediction, Target.IsNeverNegative == true ? number.Op("Relu") : number, BatchAxis);
        }

        var metadata = new Dictionary<string, string>(format.Metadata)
        {
            [OnnxModel.DescriptionKey] = Encoding.UTF8.GetString(description.ToJson()),
        };
        if (Target is { IsClassification: true }) metadata["labels"] = JsonSerializer.Serialize(Target.Labels);
        if (description.PreprocessingKind == ImagePreprocessing.Kind) metadata[ImageResizeKey] = ImageResize;
        return graph.Build(metadata);
    }

    private Value Calibrate(Target target, Value logits)
    {
        if (target.Calibration is null && !HasOpenThreshold) return logits;
        Value scale = Store(ModelThreshold.Scale, target.Calibration?.Scale ?? 1);
        Value intercept = Store(ModelThreshold.Intercept, target.Calibration?.Intercept ?? 0);
        Value isPositive = logits.Graph.Floats(1 - target.PositiveClass, target.PositiveClass);
        return (logits * scale) + (isPositive * intercept);

        Value Store(string name, float value) => logits.Graph.Constant(OnnxFormat.ToProto<float>(DataType.Float, [value]), name);
    }

    private Value Decide(Target target, Value probabilities)
    {
        if (target.Threshold is null && !HasOpenThreshold) return probabilities.With("ArgMax", ("axis", 1), ("keepdims", false));

        // Without a threshold, a tie goes to the first class.
        float threshold = target.Threshold ?? (target.PositiveClass == 0 ? 0.5f : MathF.BitIncrement(0.5f));
        GraphBuilder graph = probabilities.Graph;
        Value positive = probabilities.Gather(target.PositiveClass, 1);
        Value limit = HasOpenThreshold
            ? graph.Constant(OnnxFormat.ToProto<float>(DataType.Float, [threshold]), ModelThreshold.Initializer)
            : graph.Scalar(threshold, DataType.Float);
        return (positive >= limit).Where(graph.Scalar(target.PositiveClass), graph.Scalar(1 - target.PositiveClass));
    }
}
