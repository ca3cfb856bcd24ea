using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Texts;

/// <summary>Matches the head of a classifier that Skein fine-tuned earlier to the target of a new run.</summary>
internal static class ClassifierHead
{
    private const double Deviation = 0.02;

    /// <summary>
    /// Creates the classifier. The folder's head is kept for the same target and extended for appended classes. Otherwise its outputs
    /// would mean other classes, or have another scale, so it is replaced, except for the rows whose labels remain.
    /// </summary>
    /// <param name="model">The folder.</param>
    /// <param name="target">What the new run predicts.</param>
    /// <param name="create">Creates the classifier; its argument says whether the weights may be deferred.</param>
    public static nn.Module<Tensor, Tensor> For(PretrainedModel model, Target target, Func<bool, nn.Module<Tensor, Tensor>> create)
    {
        if (!HeadLabels.IsFineTuned(model)) return HeadLabels.Arrange(model, target, create(true));
        Target stored = ModelDescription.Read(model.Folder).ReadTarget();
        bool fits = (stored.IsClassification, stored.Center, stored.Spread) == (target.IsClassification, target.Center, target.Spread)
            && target.Labels.Take(stored.Labels.Count).SequenceEqual(stored.Labels);
        if (fits && stored.Width == target.Width) return create(true);

        nn.Module<Tensor, Tensor> classifier = create(false);
        if (fits)
        {
            using nn.Module trained = model.CreateClassifier(stored.Width);
            InitialModel.Copy(trained, classifier, []);
            return classifier;
        }

        foreach ((string name, Tensor value) in classifier.named_parameters())
        {
            if (name.EndsWith(".classifier.weight", StringComparison.Ordinal)) nn.init.normal_(value, 0, Deviation);
            if (name.EndsWith(".classifier.bias", StringComparison.Ordinal)) nn.init.zeros_(value);
        }

        return HeadLabels.Arrange(model, target, classifier);
    }
}
