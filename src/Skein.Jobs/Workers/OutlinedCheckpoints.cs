using Skein.Training.Data;
using Skein.Workloads.Trained.Checkpoints;

namespace Skein.Jobs.Workers;

/// <summary>Gives the checkpoints of a job's network its <see cref="ModelOutline"/>, so that commands accept them as models.</summary>
internal static class OutlinedCheckpoints
{
    /// <summary>Returns the options with the outline. Those of a fold, which has no run directory, are unchanged.</summary>
    public static CheckpointOptions? AddOutline(CheckpointOptions? saving, Worker worker, string? run)
    {
        if (saving is null || run is null) return saving;
        PreparedJob job = worker.Options;
        Workload workload = job.Workload;
        var outline = ModelOutline.Of(worker.Model, job.Lora, isBFloat16: job.Precision == "bf16");
        // Reading a sample from any other dataset could draw random numbers, or call other ranks.
        bool readsSample = workload.DescribeModel is null && worker.Splits.Train is InMemoryDataset;
        ModelDescription? ofSample = readsSample ? job.Data.Describe(job.Model) : null;
        return saving with { Note = saving.Note with { ModelOutline = new(Pack) } };

        string Pack()
        {
            try
            {
                ModelDescription description = ofSample ?? ModelDescription.Of(workload, job.Model);
                return (outline with { Description = description, Job = job.ToRecord(run).ToJson() }).Pack();
            }
            catch (Exception error)
            {
                // A workload's own code describes its model, and must not cost the job its checkpoint.
                return new ModelOutline { Obstacle = $"describing its model failed ({error.Message})" }.Pack();
            }
        }
    }
}
