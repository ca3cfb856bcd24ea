using System.Text;
using Skein.Export.Models;
using Skein.Workloads.Trained;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export;

/// <summary>Applies an exported file to data files, with the same results as its model folder and without loading LibTorch.</summary>
internal static class OnnxPredictor
{
    /// <summary>Returns whether a path has the extension <c>.onnx</c>.</summary>
    public static bool IsOnnx(string path) => string.Equals(Path.GetExtension(path), ".onnx", StringComparison.OrdinalIgnoreCase);

    /// <summary>Opens a table or image model that <see cref="ModelExporter"/> wrote. The caller disposes the result.</summary>
    /// <exception cref="IOException">The file cannot be read.</exception>
    /// <exception cref="InvalidDataException">
    /// The file is truncated, has NaN weights or external data outside its folder, or is not such a model.
    /// </exception>
    public static Predictor Open(string path) => Open(path, (model, description) =>
        TaskFormat.Of(description)?.CreatePredictor(model)
        ?? InputFormat.Of(description).CreatePredictor(model) ?? throw new InvalidDataException(
            $"{path} holds a model of the workload '{description.Architecture.Workload}', which reads neither tables nor images: "
            + "pass that name as DATA to test a classifier, or run it with Skein.Edge.OnnxModel"));

    /// <summary>Opens a classifier to predict or evaluate the test split of its workload, which needs LibTorch.</summary>
    /// <param name="path">A file that <see cref="ModelExporter"/> wrote.</param>
    /// <param name="workload">The workload that was trained. Pass its name as the predictor's data.</param>
    /// <returns>The caller disposes it.</returns>
    /// <inheritdoc cref="Open(string)" path="/exception"/>
    public static Predictor Open(string path, Workload workload) => Open(path, (model, description) =>
    {
        InputFormat format = InputFormat.Of(description);
        if (format is TensorFormat && !model.Inputs.Select(static input => input.Name).SequenceEqual(format.Names))
        {
            throw new InvalidDataException($"{path} takes named tensors, which only the model can unpack: pass the run directory instead");
        }

        return new TestSplitPredictor(
            description, workload,
            (features, target) => ModelGraph.Predict(model, ((TensorFormat)format).ToInputs(features), target), model);
    });

    private static Predictor Open(string path, Func<OnnxModel, ModelDescription, Predictor> create)
    {
        if (!Path.Exists(path)) throw new FileNotFoundException($"{path} does not exist: create it with skein export", path);
        // A predictor's workers are the parallelism.
        return OnnxModel.Open(path, threads: 1).HandTo(model =>
        {
            if (!model.Metadata.TryGetValue(OnnxModel.DescriptionKey, out string? json))
            {
                throw new InvalidDataException(
                    $"{path} was not written by skein export, so its columns and labels are unknown: run it with Skein.Edge.OnnxModel");
            }

            var description = ModelDescription.Parse(Encoding.UTF8.GetBytes(json), $"the metadata of {path}");
            UncalibratedScores.Report(description);
            return create(model, description);
        });
    }
}
