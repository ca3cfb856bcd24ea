using Skein.Federated.Server.Publishing;

namespace Skein.Federated.Server.Grains;

/// <summary>Offers the best model to the <see cref="Publisher"/> every few rounds and after the last, once it has been scored.</summary>
internal sealed partial class TrainingGrain
{
    private Publication? published;

    private bool IsReviewDue => state.Review?.IsNextDue(state.Completed, IsTrained, options) == true;

    private async Task ResumePublishingAsync()
    {
        published = await publisher.ReadLatestAsync();
        if (state.Review is not null) return;

        // A finished training whose state has no review stays finished, unless it is now asked to publish.
        bool isFinal = IsFinished && options.PublishEvery is null;
        state = state with { Review = new(Count: 0, state.Completed, isFinal, Objection: null) };
    }

    private async Task ReviewAsync()
    {
        string? objection = await publisher.OfferAsync(state, BestModel, isFinal: IsTrained);
        published = await publisher.ReadLatestAsync();
        await ReplaceAsync(state with { Review = new(state.Review!.Count + 1, state.Completed, IsTrained, objection) });
        change.Set();
    }
}
