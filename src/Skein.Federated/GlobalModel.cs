using Skein.Federated.Clients;
using Skein.Federated.Strategies;
using Skein.Training;
using Skein.Training.Data;

namespace Skein.Federated;

/// <summary>A coordinator's copy of the model, whose trainable parameters are read and written as one vector. Not thread-safe.</summary>
internal sealed class GlobalModel : IDisposable
{
    private readonly ClientModel model;

    /// <summary>Takes ownership of the model.</summary>
    /// <param name="model">On the CPU and in float32.</param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples.</param>
    /// <exception cref="NotSupportedException">The model has no trainable parameters, or one is not float32 on the CPU.</exception>
    public GlobalModel(nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss)
    {
        Module = model;
        this.model = new ClientModel(model, loss);
    }

    /// <summary>The model.</summary>
    public nn.Module<Tensor, Tensor> Module { get; }

    /// <summary>
    /// Returns the model's trainable parameters as one flat vector. The running statistics of batch norm layers that are not frozen follow
    /// them, in the order of their names and divided by 1,024.
    /// </summary>
    public float[] Read()
    {
        var vector = new float[model.Length];
        model.Read(vector);
        return vector;
    }

    /// <summary>Loads the parameters into the model.</summary>
    /// <param name="parameters">As many as <see cref="Read"/> returns.</param>
    public void Write(ReadOnlySpan<float> parameters) => model.Write(parameters);

    /// <summary>Loads the parameters into the model and evaluates it.</summary>
    /// <param name="parameters">As many as <see cref="Read"/> returns.</param>
    /// <param name="data">All of it is used.</param>
    public EvaluationReport Evaluate(ReadOnlySpan<float> parameters, Dataset<(Tensor Features, Tensor Labels)> data)
    {
        long[] samples = [.. Enumerable.Range(0, data.Count).Select(static sample => (long)sample)];
        Measurement sum = model.Measure(parameters, data, samples);
        return FederatedInstruments.Record(new EvaluationReport(sum.Loss / sum.Samples, sum.Accuracy, sum.Samples));
    }

    /// <summary>Frees the model.</summary>
    public void Dispose() => model.Dispose();

    /// <inheritdoc cref="ClientModel.Personalize"/>
    internal PersonalTraining Personalize(Personalization personal) => model.Personalize(personal);
}
