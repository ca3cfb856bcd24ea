using System.Text;
using Skein.Edge;
using Skein.Export.Models;
using Skein.Workloads;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export;

/// <summary>Applies an exported file to data files, with the same results as its model folder and without loading LibTorch.</summary>
public static class OnnxPredictor
{
    /// <summary>Returns whether a path has the extension <c>.onnx</c>.</summary>
    public static bool IsOnnx(string path) => string.Equals(Path.GetExtension(path), ".onnx", StringComparison.OrdinalIgnoreCase);

    /// <summary>Opens a table or image model that <see cref="ModelExporter"/> wrote. The caller disposes the result.</summary>
    /// <exception cref="IOException">The file cannot be read.</exception>
    /// <exception cref="InvalidDataException">
    /// The file is truncated, has NaN weights or external data outside its folder, or is not such a model.
    /// </exception>
    public static Predictor Open(string path)
    {
        if (!Path.Exists(path)) throw new FileNotFoundException($"{path} does not exist: create it with skein export", path);
        // A predictor's workers are the parallelism.
        var model = OnnxModel.Open(path, threads: 1);
        try
        {
            if (!model.Metadata.TryGetValue(ModelGraph.DescriptionKey, out string? json))
            {
                throw new InvalidDataException(
                    $"{path} was not written by skein export, so its columns and labels are unknown: run it with Skein.Edge.OnnxModel");
            }

            var description = ModelDescription.Parse(Encoding.UTF8.GetBytes(json), $"the metadata of {path}");
            return InputFormat.Of(description).CreatePredictor(model) ?? throw new InvalidDataException(
                $"{path} holds a model of the workload '{description.Architecture.Workload}', which reads neither tables nor images: "
                + "run it with Skein.Edge.OnnxModel");
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }
}
