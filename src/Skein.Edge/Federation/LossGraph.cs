using Microsoft.ML.OnnxRuntime;
using Skein.Edge.Runtime;

namespace Skein.Edge.Federation;

/// <summary>Runs a package's gradient or evaluation graph on reused buffers. Not thread-safe.</summary>
internal sealed class LossGraph : IDisposable
{
    private static readonly string[] InputNames = ["parameters", "features", "labels"];

    private readonly InferenceSession session;
    private readonly RunOptions options;
    private readonly string[] outputNames;
    private readonly long[] featureShape;
    private readonly float[] features, labels;

    /// <param name="package">The package.</param>
    /// <param name="name">Which of its graphs to run.</param>
    /// <param name="capacity">The largest batch.</param>
    /// <param name="threads">The thread limit.</param>
    public LossGraph(TrainingPackage package, string name, int capacity, int threads)
    {
        byte[] graph = package.Read(name);
        OnnxFileCheck.Run(graph, name, folder: null);
        session = Sessions.Open(graph, name, threads);
        options = new RunOptions();
        outputNames = name == TrainingPackage.Gradient ? ["mean_loss", "gradient"] : ["loss", "output"];
        featureShape = [0, .. package.Manifest.FeatureShape];
        (features, labels) = (new float[capacity * package.Width], new float[capacity]);
    }

    /// <summary>Receives a batch's gradient or output, which is valid only during the call, and its labels.</summary>
    public delegate void Consumer(ReadOnlySpan<float> result, ReadOnlySpan<float> labels);

    /// <summary>Runs the graph on samples, in as many batches as its capacity requires.</summary>
    /// <returns>The sum of the samples' losses.</returns>
    /// <exception cref="InvalidDataException">An operator fails on these samples.</exception>
    public double Run(
        float[] parameters, SampleCache data, ReadOnlySpan<int> samples, Consumer consume, CancellationToken cancellationToken)
    {
        double sum = 0;
        using var weights = OrtValue.CreateTensorValueFromMemory(parameters, [parameters.Length]);
        for (int count; !samples.IsEmpty; samples = samples[count..])
        {
            cancellationToken.ThrowIfCancellationRequested();
            featureShape[0] = count = Math.Min(labels.Length, samples.Length);
            data.Gather(samples[..count], features, labels);
            using var batch = OrtValue.CreateTensorValueFromMemory(features, featureShape);
            using var targets = OrtValue.CreateTensorValueFromMemory(labels, [count]);
            try
            {
                using IDisposableReadOnlyCollection<OrtValue> results =
                    session.Run(options, InputNames, [weights, batch, targets], outputNames);
                sum += count * (double)results[0].GetTensorDataAsSpan<float>()[0];
                consume(results[1].GetTensorDataAsSpan<float>(), labels.AsSpan(0, count));
            }
            catch (OnnxRuntimeException error)
            {
                throw new InvalidDataException($"the model fails on this device's data: {Sessions.ReasonOf(error)}", error);
            }
        }

        return sum;
    }

    public void Dispose()
    {
        options.Dispose();
        session.Dispose();
    }
}
