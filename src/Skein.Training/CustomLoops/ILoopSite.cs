namespace Skein.Training.CustomLoops;

/// <summary>The part that a <see cref="DistributedLoop"/> has in a federation. <see cref="SiteLoader"/> creates it.</summary>
internal interface ILoopSite
{
    /// <summary>Returns the epochs of the federation's rounds; null for any later loop over epochs, which just counts.</summary>
    /// <param name="count">The number of epochs that the program asks for.</param>
    LoopSource<int>? CreateRounds(int count);

    /// <summary>Counts the samples of a backward pass or a step, or refuses it if no round is open.</summary>
    void RecordStep(bool hasLoss, double? weight);

    /// <summary>Says that a model which is saved inside a round, such as the best one so far, is not the shared one.</summary>
    void RecordSave();
}
