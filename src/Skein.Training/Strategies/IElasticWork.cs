namespace Skein.Training;

/// <summary>The part of an <see cref="IStepQueue"/> that lets workers join and leave a fit, and still counts each chunk once.</summary>
internal interface IElasticWork
{
    /// <summary>Whether the fit continues without this worker, so that its cancellation must not stop the others.</summary>
    bool IsDispensable { get; }

    /// <summary>Enters the fit that the queue has begun. Returns this worker's first step, which is 0 unless it joins late.</summary>
    long Join();

    /// <summary>Names the chunk that the strategy's next step trains, so that a repeated one is not applied again.</summary>
    void BeginChunk(long chunk);

    /// <summary>Returns the chunks before a step that this worker trains in place of lost ones, as far as the losses are known.</summary>
    long[] Adopt(long step);

    /// <summary>Like <see cref="Adopt"/>, but first waits until every worker has reached the step or is lost. Collective.</summary>
    long[] AdoptAll(long step);
}
