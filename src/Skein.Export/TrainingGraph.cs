using Google.Protobuf;
using Skein.Data.Prediction;
using Skein.Edge.Federation;
using Skein.Export.Gradients;
using Skein.Export.Models;
using Skein.Federated.Devices;

namespace Skein.Export;

/// <summary>
/// Derives the graphs with which an <see cref="EdgeClient"/> trains without LibTorch: preprocessing, forward pass, loss and gradient, all
/// as standard ONNX operators. The gradient comes from reverse-mode differentiation of the exported graph.
/// </summary>
/// <remarks>
/// In your own coordinator, assign <c>TrainingGraph.CreatePackage</c> to the property <c>CreateTrainingPackage</c> of the server's options
/// or of the job.
/// </remarks>
internal static class TrainingGraph
{
    private const int ExampleRows = 8;

    /// <summary>Creates the package that a coordinator sends to edge devices, and verifies its gradient against LibTorch's.</summary>
    /// <param name="model">
    /// A classifier or regressor with the coordinator's architecture and frozen weights. Its gradients and its mode are overwritten.
    /// </param>
    /// <param name="loss">Maps outputs and labels to the mean loss. Labels are int64 [n] for classes, and float32 [n] otherwise.</param>
    /// <param name="description">The task, the input, the labels and the preprocessing, if any.</param>
    /// <exception cref="NotSupportedException">
    /// An operator has no translation or no gradient rule, and the message names it; or the gradient differs from LibTorch's by more than
    /// <see cref="OnnxExporter.Tolerance"/>.
    /// </exception>
    /// <exception cref="InvalidDataException">The description is damaged, or does not state the model's input.</exception>
    public static byte[] CreatePackage(nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, ModelDescription description)
    {
        if (ModelGraph.TargetOf(description) is null || description.Input?.Dtype != "float32")
        {
            throw new NotSupportedException(
                $"edge devices train classifiers and regressors of float32 features, but the task is '{description.Task}' and the input is "
                + (description.Input?.Dtype ?? "unknown"));
        }

        try
        {
            return Create(model, loss, description, InputFormat.Of(description));
        }
        catch (ExportException error)
        {
            throw new NotSupportedException(error.Message, error);
        }
    }

    private static byte[] Create(
        nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, ModelDescription description, InputFormat format)
    {
        using var scope = NewDisposeScope();
        ModelProto preprocessing = Preprocessing(format, description.Input!.Shape);
        Tensor features = format.Synthesize(ExampleRows).Features();
        CapturedModel network = ModelCapture.Run(model, [features], new() { DynamicAxes = format.DynamicAxes });

        // A device stores the federation's threshold in the description's target.
        bool isTunable = description is { Labels.Count: 2, Preprocessing: not null };
        if (isTunable) description = description.WithTarget(description.ReadTarget());
        var exported = new ModelGraph(description, format, network.Outputs[0].Shape) { HasOpenThreshold = isTunable };
        Target target = exported.Target ?? throw new NotSupportedException("the model must return one logit for each class, or one number");
        Tensor labels = target.IsClassification ? arange(ExampleRows).remainder(target.Width) : linspace(-1, 1, ExampleRows);
        var graphs = LossGraphs.Derive(model, loss, features, labels);

        ModelProto template = exported.Around(network.Model);
        foreach (TensorProto weights in template.Graph.Initializer.Where(tensor => graphs.Parameters.ContainsKey(tensor.Name)))
        {
            weights.RawData = ByteString.CopyFrom(new byte[weights.RawData.Length]);
        }

        // A device finds the weights by name, and a column of the same name would have displaced one.
        if (format.Names.FirstOrDefault(graphs.Parameters.ContainsKey) is { } taken)
        {
            throw new NotSupportedException($"the column '{taken}' has the name of one of the model's parameters: rename it");
        }

        var manifest = new PackageManifest(
            graphs.Parameters, features.shape[1..], graphs.BytesPerSample, description.PreprocessingKind is null or "standardize",
            target.Name, target.Labels, target.Center, target.Spread);
        return TrainingPackage.Write(
            manifest,
            [
                (TrainingPackage.Signature, ModuleSignature.Of(model).ToBytes()),
                (TrainingPackage.Preprocessing, OnnxFormat.Serialize(preprocessing)),
                (TrainingPackage.Gradient, graphs.Gradient),
                (TrainingPackage.Evaluation, graphs.Evaluation),
                (TrainingPackage.Model, OnnxFormat.Serialize(template)),
            ]);
    }

    private static ModelProto Preprocessing(InputFormat format, IReadOnlyList<long> shape)
    {
        string output = "features";
        while (format.Names.Contains(output)) output += '_';
        var graph = new GraphBuilder([.. format.Names, output]);
        graph.Output(output, format.Preprocess(graph), [ModelGraph.BatchAxis, .. shape.Cast<object>()]);
        ModelProto model = graph.Build();
        return model.Graph.Input.FirstOrDefault(static input => input.Type.TensorType.ElemType == (int)DataType.Int64) is { } text
            ? throw new NotSupportedException($"standard ONNX operators cannot tokenize the column '{text.Name}': ignore it")
            : model;
    }
}
