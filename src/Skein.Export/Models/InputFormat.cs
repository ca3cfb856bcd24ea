using System.Text.Json;
using Skein.Data.Preprocessing;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export.Models;

/// <summary>Consecutive rows, as the exported file and as the original network take them.</summary>
/// <param name="Inputs">The file's inputs.</param>
/// <param name="Features">Creates the network's input with the training code, in the caller's dispose scope.</param>
/// <param name="Truth">Each row's class index or number, or each position's next token. Null if the data has no labels.</param>
internal sealed record Batch(IReadOnlyDictionary<string, OnnxTensor> Inputs, Func<Tensor> Features, double[]? Truth)
{
    public int Rows => (int)Inputs.Values.First().Shape[0];

    /// <summary>The rows' weights in the metrics; null if they are equal.</summary>
    public double[]? Weights { get; init; }
}

/// <summary>A file to write beside the model, for a step that ONNX cannot express.</summary>
/// <param name="Suffix">Replaces the model's extension.</param>
/// <param name="Content">The file's bytes.</param>
/// <param name="Reason">Tells the user what to do with it.</param>
internal sealed record Sidecar(string Suffix, byte[] Content, string Reason)
{
    public string PathBeside(string model) => Path.ChangeExtension(model, Suffix);
}

/// <summary>The rows that a run trained on, or those that it held out.</summary>
/// <param name="Run">The run's options.</param>
/// <param name="Workload">The workload that was trained, if it has a name.</param>
/// <param name="IsTraining">Whether the training rows are meant.</param>
internal sealed record RunSplit(TaskOptions Run, Workload? Workload, bool IsTraining = false);

/// <summary>One kind of raw input: how the file declares and preprocesses it, and how data becomes batches of it.</summary>
internal abstract class InputFormat
{
    /// <summary>The names of the file's inputs.</summary>
    public abstract IReadOnlyList<string> Names { get; }

    /// <summary>The number of values in one row of the network's input.</summary>
    public abstract long Width { get; }

    public virtual IReadOnlyList<DynamicAxis> DynamicAxes => [new(0, 0, ModelGraph.BatchAxis)];

    /// <summary>The tensors that are packed into the network's output; null if it is one tensor.</summary>
    public virtual TensorLayout? Outputs => null;

    public virtual IEnumerable<string> Notices => [];

    /// <summary>Entries for the file's metadata, with which a program can make the inputs.</summary>
    public virtual IReadOnlyDictionary<string, string> Metadata => new Dictionary<string, string>();

    /// <exception cref="InvalidDataException">The description is damaged, or does not state the model's input.</exception>
    public static InputFormat Of(ModelDescription description, string? folder = null)
    {
        try
        {
            TaskTraits task = TaskRegistry.Of(description).Traits;
            return task.ExportedInput switch
            {
                _ when description.PreprocessingKind is { } kind && kind != task.PreprocessingKind =>
                    throw new InvalidDataException($"the model's preprocessing '{kind}' is unknown: upgrade Skein"),
                ExportedInput.Table => new TableFormat(TablePreprocessor.FromJson(description.Preprocessing!))
                {
                    Calibration = description.IntervalCalibration,
                },
                _ when description.Input is null => throw new InvalidDataException(
                    $"the model's {ModelFolder.DescriptionFile} does not state its input: use {nameof(OnnxExporter)} with an example"),
                ExportedInput.Image => new ImageFormat(description),
                ExportedInput.Text => new TextFormat(description, folder),
                ExportedInput.Tokens => new TokenFormat(description, folder),
                ExportedInput.Tensor => new TensorFormat(description),
                _ => throw new InvalidDataException(
                    "a fine-tuned language model is not exported to ONNX: pass --format huggingface or --format peft"),
            };
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"the model's preprocessing is damaged: {error.Message}", error);
        }
    }

    /// <summary>Declares the file's inputs, and returns the network's input.</summary>
    public abstract Value Preprocess(GraphBuilder graph);

    /// <summary>Makes up rows that cover the preprocessing's special cases. The same count always gives the same rows.</summary>
    public abstract Batch Synthesize(int rows);

    /// <summary>Returns the input to trace the network with.</summary>
    public virtual Tensor Example(Batch synthetic) => synthetic.Features();

    /// <summary>Reads at most <paramref name="limit"/> rows of the user's data.</summary>
    /// <exception cref="InvalidDataException">The data does not fit the model.</exception>
    public abstract Task<List<Batch>> ReadAsync(string data, string? encoding, int limit, CancellationToken cancellationToken);

    /// <summary>Reads at most <paramref name="limit"/> rows of one of the run's splits; none if they are unknown.</summary>
    public abstract Task<List<Batch>> ReadSplitAsync(RunSplit split, int limit, CancellationToken cancellationToken);

    public virtual IEnumerable<Sidecar> Sidecars(string modelFolder) => [];

    /// <summary>Returns a predictor that owns <paramref name="model"/>; null if this input is not read from data files.</summary>
    public virtual Predictor? CreatePredictor(OnnxModel model) => null;
}
