using Skein.Jobs.Workers;
using Skein.Training.LibTorch;
using Skein.Training.Planning;

namespace Skein.Jobs.Planning;

/// <summary>Gives the planner the costs of a job's transformer on a GPU, or under LoRA, neither of which it measures.</summary>
internal static class JobProfile
{
    /// <summary>Returns the modelled profile of a job on GPUs.</summary>
    public static ModelProfile ModelGpu(PreparedJob job)
    {
        NativeLibTorch.Load();
        MemoryUse use = WorkerMemory.UseOf(job);
        double tokens = job.Size.TokensPerSample ?? job.Workload.Footprint!.Tokens;
        ModelProfile profile = job.Workload.Miniature!.ModelOnGpu(tokens, use);
        return use.Lora is null ? profile : Freeze(profile, job);
    }

    /// <summary>Turns the measured profile of full training into that of the job.</summary>
    public static ModelProfile Adapt(ModelProfile measured, PreparedJob job)
    {
        if (job.Lora is null) return measured;
        // Half of a backward pass computes the gradients of the weights.
        IEnumerable<LayerProfile> layers = measured.Layers.Select(
            static layer => layer with { Backward = new(layer.Backward.Fixed / 2, layer.Backward.PerSample / 2) });
        return Freeze(measured with { Layers = [.. layers] }, job);
    }

    private static ModelProfile Freeze(ModelProfile profile, PreparedJob job)
    {
        LayerWeights[] weights = job.Workload.Footprint!.WeighLayers(WorkerMemory.UseOf(job));
        return profile with { Layers = [.. profile.Layers.Select(FreezeLayer)] };

        // An encoder's files may lack the head, which is new and trained in full.
        LayerProfile FreezeLayer(LayerProfile layer, int index)
        {
            if (index >= weights.Length) return layer with { Parameters = [new(index, ModelProfile.Elements([layer]), IsDivided: false)] };
            long trained = (long)(weights[index].Trained + weights[index].Adapters);
            ParameterProfile[] parameters = trained == 0 ? [] : [new(index, trained, IsDivided: false)];
            return layer with { Parameters = parameters, FrozenBytes = weights[index].FrozenBytes };
        }
    }
}
