using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Implements <see cref="DistributedLoop.Save"/>, and completes the job. The program may save on only some ranks, so each call begins with
/// a negotiation (<see cref="LoopNegotiator"/>), and the other ranks join its collectives in <see cref="ShadowOperation"/>.
/// </summary>
internal sealed class LoopSaves(LoopJob job, LoopNegotiator negotiator, LoopRecovery recovery)
{
    /// <summary>Writes one of the loop's models, a part of one, or a registered module to a file, from one rank.</summary>
    public void Save(string path, nn.Module model)
    {
        int index = job.Models.IndexOf(model);
        if (index < 0 && !job.Extra.Contains(model)) CheckIsPart(model);

        do
        {
            recovery.EnsureAttached();
            if (!negotiator.CanNegotiate) return;
            try
            {
                if (index >= 0 && AreParametersSharded) SaveSharded(path, index);
                else if (job.LocalSteps.HaveDiverged) SaveAverage(path, model, index);
                else SaveUnsharded(path, model, index);
                return;
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
            }
        }
        while (job.Position.Current.Depth == 0);
    }

    /// <summary>Waits for the other ranks, which may still need this rank to save the model, and completes the job.</summary>
    public void Finish()
    {
        try
        {
            if (job.Generation.State is not null && !job.IsRecovering && negotiator.Negotiate(LoopOperation.Finish)) CompleteRecords();
        }
        catch (SkeinException error) when (error is PeerLostException or CollectiveTimeoutException)
        {
            // Training is over, and the main rank's last work may take long, so a timeout is no error. But the lost rank may be the main
            // rank, and then the job must not succeed.
            if (error is PeerLostException && job.IsElastic && job.Group.Rank > 0) job.Fail(error);
        }

        job.Complete();
    }

    /// <summary>Takes part in a save that only other ranks have called. Collective.</summary>
    public void ShadowOperation(LoopProposal selected)
    {
        bool savesLoopModel = selected is { Operation: LoopOperation.Save, Subject: >= 0 };
        if (selected.Operation == LoopOperation.Save && job.LocalSteps.HaveDiverged) WarnOfLocalSave();
        if (savesLoopModel && AreParametersSharded) GatherAndWriteModel(selected.Subject, null);
    }

    private bool AreParametersSharded => job.Generation.Strategy.Layout.ForwardIsCollective;

    // The main rank writes before it negotiates, so that the file exists when any rank returns, even if the other ranks have exited.
    private void SaveUnsharded(string path, nn.Module model, int index)
    {
        int rank = job.Group.Rank;
        if (rank == 0) WriteFile(path, model, index);
        if (!negotiator.Negotiate(new LoopProposal(LoopOperation.Save, index))) return;
        // Rank 0 has not called Save, so the first rank that has writes the file.
        if (rank > 0 && rank == FindFirstParticipant()) WriteFile(path, model, index);
    }

    private void WriteFile(string path, nn.Module model, int index)
    {
        if (index >= 0) LoopModelFile.Write(job.Models.All[index], path);
        else LoopModelFile.Write(model, path);
    }

    private void CheckIsPart(nn.Module model)
    {
        bool isPart = job.Models.All.Any(whole => whole.Module.modules().Contains(model));
        if (isPart && !AreParametersSharded) return;
        string problem = isPart
            ? "under ZeRO stage 3, Save cannot write a part of a model: save the whole model, or use --zero 2"
            : "the loop lacks this model: pass it to Add with its optimizer or, if it has none, to ExtraState.Register";
        throw new ArgumentException(problem, nameof(model));
    }

    // Between two synchronizations of local SGD.
    private void SaveAverage(string path, nn.Module model, int index)
    {
        bool isSelected = negotiator.Negotiate(new LoopProposal(LoopOperation.Save, index));
        if (isSelected && negotiator.IsUnanimous)
        {
            job.LocalSteps.Average();
            SaveUnsharded(path, model, index);
            return;
        }

        // The other ranks have already taken further steps. The last average could be a whole round old, or even the untrained model.
        WarnOfLocalSave();
        int writer = isSelected ? FindFirstParticipant() : 0;
        if (job.Group.Rank == writer) WriteFile(path, model, index);
    }

    private void WarnOfLocalSave() => job.Warn(
        "under local SGD, only some ranks have called Save between two steps, so the file has one rank's weights instead of the average: "
        + "call Save on every rank, and decide by a value from Mean or Sum");

    private void SaveSharded(string path, int model)
    {
        if (!negotiator.Negotiate(new LoopProposal(LoopOperation.Save, model))) return;
        GatherAndWriteModel(model, job.Group.Rank == FindFirstParticipant() ? path : null);
    }

    private void GatherAndWriteModel(int model, string? path)
    {
        LoopModelFile.Write(job.Models.All[model], path);
        job.Group.Barrier();
    }

    private int FindFirstParticipant() => Array.FindIndex(negotiator.Proposals.ToArray(), proposal => negotiator.IsParticipant(proposal));

    private void CompleteRecords()
    {
        job.Generation.Checkpoints?.Complete();
        bool isModelDisposed = Array.Exists(job.Models.All[0].Parameters, static parameter => parameter.IsInvalid);
        if (negotiator.IsUnanimous && !isModelDisposed) job.Generation.Records?.End(FitEnd.Epochs);
    }
}
