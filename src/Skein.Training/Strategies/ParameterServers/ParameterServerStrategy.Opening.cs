using Skein.ParameterServer;
using Skein.Training.Compression;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>How a model comes to the servers, and is found there again.</content>
public sealed partial class ParameterServerStrategy
{
    /// <summary>
    /// Registers the model with the servers, using worker 0's initial parameters and buffers; each <see cref="RemoteEmbedding"/> becomes a
    /// server-side table. In a non-elastic job, workers wait for each other here so that all start from the same parameters. Later calls
    /// pick up changes to which parameters are frozen, and values that worker 0 has loaded since.
    /// </summary>
    /// <exception cref="InvalidOperationException">Parameters were added, removed or replaced since the model was attached.</exception>
    /// <exception cref="ParameterServerException">The workers' models differ, or the job failed.</exception>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        ArgumentNullException.ThrowIfNull(model);
        early?.Dispose();
        early = null;
        LookAhead(null);
        member.Guard(() =>
        {
            try
            {
                if (this.model is null) Open(model);
                else Return(model);
            }
            catch (Exception error) when (!Settings.Elastic)
            {
                // Else the others would hear of a lost worker, and not why it is gone.
                member.Fail(error.Message);
                throw;
            }
        });
        this.model = model;
    }

    private void Return(nn.Module model)
    {
        var now = HeldParameters.Of(model, OptimizedOf);
        ModelParameters.CheckSame(held!.All, now.All);
        values!.Dispose();
        (held, values, accepted) = (now, new HostParameters(now), null);

        // Of a fit that failed, the others are in the middle.
        if (taking) return;
        bool isChanged = !values.Digest().SequenceEqual(served);
        if (Settings.Elastic && fits == 0)
        {
            // The others are at work, and more may come.
            if (!isChanged) return;
            throw new InvalidOperationException(
                "parameter values changed after the model was attached, but other workers may already be training with the old values: "
                + "load weights before attaching the model, or between two fits");
        }

        if (isChanged && coordinator.Id == 0) client!.Replace(values.Memory);
        if (member.AddUp([isChanged ? 1 : 0]).Sums[0] > 0)
        {
            client!.PullAll(values.Memory);
            served = values.Digest();
            TakePulled();
        }

        SynchronizeBuffers();
    }

    private void Open(nn.Module model)
    {
        held = HeldParameters.Of(model, OptimizedOf);
        values = new HostParameters(held);
        embeddings = [.. ModuleTree.OfType<RemoteEmbedding>(model)];
        UsesNextBatch = embeddings.Length > 0;
        var names = embeddings.GroupBy(static embedding => embedding.Spec.Name);
        if (names.FirstOrDefault(static same => same.Count() > 1) is { Key: { } twice })
        {
            throw new ArgumentException(
                $"two tables of the model are named '{twice}': give each its own name, or use one module twice", nameof(model));
        }

        if (held.All.Count + embeddings.Length == 0)
        {
            throw new ArgumentException("the model has no parameters to place on the parameter servers", nameof(model));
        }

        ParameterSpec[] specs = [.. held.All.Select(static entry => new ParameterSpec(entry.Name, entry.Parameter.numel()))];
        TableSpec[] tables = [.. embeddings.Select(embedding => new TableSpec(
            embedding.Spec.Name, embedding.Spec.Rows, embedding.Spec.Dimension, embedding.Spec.InitialDeviation, Settings.Seed))];
        var method = CompressionSpec.Parse(Settings.Compression);
        if (method != CompressionSpec.None) compression = new PushCompression(method, held.All, Settings.Seed + coordinator.Id);
        client = ParameterServerClient.Open(
            coordinator, options.Secret, specs, tables, Settings.Servers, timeout, compression is null ? null : compression.Encode);
        foreach ((int index, RemoteEmbedding embedding) in embeddings.Index()) embedding.Bind(client, index);
        // Overlap hid 44% of a CNN's transfer time at 200 Mbit/s, but cost an MLP 14% of its throughput on a host without a free core.
        overlaps = options.Overlap ?? (!client.IsLocal || Environment.ProcessorCount > Settings.Workers + Settings.Servers);
        if (coordinator.Id == 0) client.Initialize(values.Memory);
        clock = client.StartClock;
        client.Pull(clock, values.Memory);
        served = values.Digest();
        TakePulled();
        using var fixedState = FixedState.Of(model, held, coordinator.Id);
        if (Settings.Elastic) fixedState.Share(coordinator);
        else fixedState.Unify(member.AddUp);
    }
}
