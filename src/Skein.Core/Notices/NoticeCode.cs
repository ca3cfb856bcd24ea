namespace Skein.Core.Notices;

/// <summary>
/// The codes of notices. Their names are released in kebab case, so never rename one. Each declares its
/// <see cref="NoticeTraitsAttribute"/>; their order has no meaning.
/// </summary>
/// <remarks>
/// <c>docs/reference/notices.md</c> is generated from this file. A code's summary is its entry there, so it tells users the meaning and the
/// remedy. The nearest plain comment above a code is its heading, and links are relative to that page.
/// </remarks>
internal enum NoticeCode
{
    // Lines of the data summary and the plan

    /// <summary>
    /// The data has equal rows, images or texts, and the line says how the split treats them. Like all lines of this section, it is not
    /// listed in <c>notices</c>. Only the <c>Findings</c> of data that a program prepares have these codes.
    /// </summary>
    [Note(Label = "duplicates")] Duplicates,

    /// <summary>
    /// Skein has chosen which pixel values count as black and white. Pass <c>--pixel-range</c> to choose for yourself.
    /// </summary>
    [Note(Label = "pixels")] PixelValues,

    /// <summary>
    /// The encoded rows exceed the memory budget of <c>SKEIN_DATA_MEMORY</c>, so Skein reads them from its cache on disk.
    /// </summary>
    [Note(Label = "streaming")] StreamedRows,

    /// <summary>
    /// The job multiplies matrices in float32, although the GPU's tensor cores or the processor's bfloat16 instructions would be faster.
    /// The line names the <c>--precision</c> that uses them.
    /// </summary>
    [Note(Label = "precision")] FasterPrecision,

    // Notes on reading the data

    /// <summary>
    /// Skein has decided how a table is laid out. It chose a worksheet, a header row or a version of a Delta Lake table, or it skipped rows
    /// of titles, units or totals. If the decision is wrong, pass <c>--sheet</c>, <c>--header</c> or <c>--quote</c>, as the message
    /// suggests.
    /// </summary>
    [Note] TableLayout,

    /// <summary>
    /// A column had no name, or the same name as another column, so Skein gave it a new name. Use the new name in options such as
    /// <c>--ignore</c>. The note also appears when a table lacks the column that named the training images, and another column supplies the
    /// paths.
    /// </summary>
    [Note] RenamedColumn,

    /// <summary>
    /// Skein is unsure of a column's type, and says which type it has chosen. For example, whole numbers may be amounts or postal codes. If
    /// the choice is wrong, set the type with <c>--column NAME:TYPE</c>, as in <c>--column zip:category</c>.
    /// </summary>
    [Note] ColumnType,

    /// <summary>
    /// Some cells can be read in several ways, and Skein says which reading it has chosen. For example, <c>1.250</c> may have a decimal
    /// mark or a thousands mark, and <c>NA</c> may be a value or a missing value. If the reading is wrong, pass <c>--decimal</c> or
    /// <c>--missing</c>.
    /// </summary>
    [Note] AmbiguousValues,

    /// <summary>
    /// Some cells or time steps are empty, or a file lacks a column. The message says how Skein treats the gaps. If the values should
    /// exist, check how the file was exported.
    /// </summary>
    [Note] MissingValues,

    /// <summary>
    /// Skein has skipped rows, images or boxes that it cannot read, as <c>--skip-bad-rows</c> allows. If there are many, run the command
    /// without that option. It then stops at the first one, and names the problem.
    /// </summary>
    [Note] BadRows,

    /// <summary>
    /// Skein does not read one of the files in the data. The file may have another format, match the pattern only in another letter case,
    /// belong to a split that an option replaces, or be a damaged Delta Lake checkpoint. A resumed run also ignores files that arrived
    /// after it began. If you need the file, pass a path or pattern that selects it, or start a new run.
    /// </summary>
    [Note] UnusedFile,

    /// <summary>
    /// A column or field is not an input of the model. For example, it is an identifier, is constant, or only orders the rows.
    /// If the model should read a column that was taken for an identifier, set its type with <c>--column NAME:TYPE</c>.
    /// </summary>
    [Note] UnusedColumn,

    /// <summary>
    /// Skein has left out rows, images or boxes that it could read, for example because they have no target. The message gives their number
    /// and the reason. If the number is larger than you expect, complete those rows.
    /// </summary>
    [Note] UnusedRows,

    /// <summary>
    /// Skein had to interpret the annotations. It has rotated or scaled boxes, turned polygons into boxes, or merged or ignored values of a
    /// mask. Check the result with <c>skein report</c>. If a mask value is really a class, name it in <c>dataset.json</c>.
    /// </summary>
    [Note] AdjustedAnnotations,

    /// <summary>
    /// Skein learns a conversation in another form than the file or the chat template gives it. For example, an opening message of the
    /// assistant has no prompt, and so is not learned. To see which tokens are learned, run <c>skein data inspect DATA --model FOLDER</c>.
    /// </summary>
    [Note] AdjustedExamples,

    /// <summary>
    /// Every worker reads all of a large table, corpus or image set instead of its own share, so more workers save no memory or reading
    /// time. The message names the obstacle. For images, write more shards of similar size, and shuffle the images among them. Otherwise,
    /// use a strategy that divides the data, such as <c>--strategy ddp</c>.
    /// </summary>
    [Note] UndividedRows,

    // Notes on the split and the model

    /// <summary>
    /// The held-out rows were not simply drawn at random. A file's name marks it as test or validation data, whole patients or subfolders
    /// are held out, or Skein avoids rows that an earlier model was trained on. To choose the scored rows yourself, pass them as
    /// <c>--test-data</c>.
    /// </summary>
    [Note] HeldOutRows,

    /// <summary>
    /// Some inputs occur many times, and all of their copies are held out. Skein therefore trains the model again on all rows after
    /// scoring. Functions and asynchronous workers cannot do that, so their model lacks those inputs.
    /// </summary>
    [Note] FrequentInputs,

    /// <summary>
    /// Skein has inferred the task, the target or the target's classes. For example, it takes a few distinct whole numbers for classes. If
    /// the task is wrong, pass <c>--task classification</c> or <c>--task regression</c>.
    /// </summary>
    [Note] InferredTarget,

    /// <summary>
    /// The classes, categories or tokens differ from those of the initial model, or from the vocabulary size that you asked for. New values
    /// are added to the model. If the data lacks one of the model's classes, add samples of that class, or the model will forget it.
    /// </summary>
    [Note] ChangedVocabulary,

    /// <summary>
    /// Skein has adapted the model to the data, or has left a candidate out of a blend. The note also says when a model is not the one that
    /// you might expect.
    /// </summary>
    [Note] ModelChoice,

    /// <summary>
    /// The job does not train with its usual recipe, because of an option or of its strategy, and may end with a higher loss. For example,
    /// <c>--sparsity</c> selects the <see href="recipes.md">classic recipe</see>. The message names any option that restores the usual
    /// result.
    /// </summary>
    [Note] ChangedRecipe,

    /// <summary>
    /// The value of an option does not suit the job. For example, the learning rate is far too low for the optimizer, or the batch leaves
    /// workers idle. The message names a better value, or another option to use.
    /// </summary>
    [Note] UnsuitableOption,

    /// <summary>
    /// The data has nothing to which an option could apply. For example, no cell has the value of <c>--missing</c>. Check the spelling of
    /// the value, or remove the option.
    /// </summary>
    [Note] UnmatchedOption,

    /// <summary>
    /// The job has kept an option of the model of <c>--init-from</c>. To change it, pass the option with another value.
    /// </summary>
    [Note] InheritedOption,

    /// <summary>
    /// The run has left out the batches of <c>--skip-steps</c>, as you asked in this command or in an earlier attempt. This needs no
    /// action.
    /// </summary>
    [Note] SkippedSteps,

    /// <summary>
    /// A <c>--tree-option</c> makes the trees depend on the number of workers or on resuming, or makes them differ from those of a single
    /// LightGBM process. Remove the option if you need identical results.
    /// </summary>
    [Note] NotReproducible,

    /// <summary>
    /// Skein's tokenizer may give other token IDs than Hugging Face transformers gives for this model. The message says why. If you will
    /// serve the model with transformers, compare the tokens of a few of your texts first.
    /// </summary>
    [Note] TokenizerDifference,

    /// <summary>
    /// The metrics need care in reading, and the message says why. For example, the scored rows also chose the decision threshold, or only
    /// a sample of them was scored. For an independent score, pass separate data as <c>--test-data</c>, or run <c>skein evaluate</c> on new
    /// data.
    /// </summary>
    [Note] ScoreCaveat,

    /// <summary>
    /// The model may become too large for a checkpoint, or for the 2 GiB of an ONNX file. For trees, lower <c>--trees</c> or
    /// <c>--tree-option num_leaves=N</c>. A model that is too large to export still predicts from its model folder. See
    /// <see href="limits.md">Limits</see>.
    /// </summary>
    [Note] SizeLimit,

    // Notes on speed

    /// <summary>
    /// The workers spend much of their time waiting for the network, or fewer machines would train about as fast. Use the number of
    /// machines that the message suggests. You can also pass <c>--strategy auto</c>, which may compress the gradients or synchronize less
    /// often. See the <see href="../scale/slow-networks.md">guide to slow networks</see>.
    /// </summary>
    [Note] CommunicationBound,

    /// <summary>
    /// Training left most of a large host's cores idle. If the number of threads was limited, raise <c>OMP_NUM_THREADS</c> as the message
    /// suggests. If the steps are too small for so many cores, a smaller host is nearly as fast.
    /// </summary>
    [Note] IdleCores,

    // Notes on predictions and other output

    /// <summary>
    /// The data has categories or items that were rare or absent in training, so the model knows little about them. Check that they are
    /// spelled as in the training data. If they are really new, retrain the model. During training, the note says that a column has too
    /// many distinct values to keep them all.
    /// </summary>
    [Note] UnseenValues,

    /// <summary>
    /// Some values lie far outside the range of the training data, or some texts are longer than the model reads. For a forecast, a series
    /// has outliers or has moved to a new level. Predictions for such rows are less reliable. Check the units and any placeholders such as
    /// -999, or retrain on data that covers the new range.
    /// </summary>
    [Note] OutOfRange,

    /// <summary>
    /// A column's dates or numbers are written differently than in the training data. For example, a time lacks its offset from UTC, or a
    /// percentage lacks its sign. The message says how Skein reads them. If that is wrong, write the values as in the training data.
    /// </summary>
    [Note] ChangedNotation,

    /// <summary>
    /// A series, a window or a user has too little history, so its predictions are rough. A user without any known item gets the popular
    /// items. Include the earlier rows in the data, if there are any.
    /// </summary>
    [Note] ShortHistory,

    /// <summary>
    /// A series has few or no values on certain days or at certain hours, like a shop that is closed on Sundays. Its forecast skips those
    /// times, and so has fewer rows than the horizon. To forecast those times too, train on data that has values for them.
    /// </summary>
    [Note] ClosedTimes,

    /// <summary>
    /// The output has fewer rows than you might expect. Either the detector found nothing in an image, or a user has fewer unseen items
    /// than <c>--top</c> asks for. To get more boxes, lower <c>--threshold</c>.
    /// </summary>
    [Note] FewResults,

    /// <summary>
    /// Some answers were cut off, because they reached <c>--tokens</c> or the end of the model's context. Raise <c>--tokens</c>, or shorten
    /// the prompts.
    /// </summary>
    [Note] UnfinishedAnswers,

    /// <summary>
    /// A language model generates text otherwise than you may expect. For example, it decodes greedily, or ignores a setting of its
    /// <c>generation_config.json</c>. The message names any option to pass.
    /// </summary>
    [Note] GenerationSettings,

    /// <summary>
    /// No installed font can draw a label on a video. Install a font such as Noto Sans.
    /// </summary>
    [Note] MissingFont,

    /// <summary>
    /// The prompt and the generated text together are longer than the model's context. Whenever the context is full, the model continues
    /// from its newer half, and so no longer sees the start of the prompt. Shorten the prompt, or lower <c>--tokens</c>.
    /// </summary>
    [Note] DroppedContext,

    /// <summary>
    /// The anomaly threshold in this device's copy of the model comes from the device's own rows. No privacy guarantee covers that
    /// threshold, so treat the copy as private.
    /// </summary>
    [Note] DeviceThreshold,

    /// <summary>
    /// At this site, differential privacy protects each group of <c>--group-column</c> as a whole, such as all rows of one patient. This
    /// needs no action. See the <see href="../federate/privacy.md">guide to privacy</see>.
    /// </summary>
    [Note] ProtectedGroups,

    /// <summary>
    /// <c>skein export</c> has limited or approximated the model, and the message says how. For example, rounding the weights to 16 bits
    /// can erase a small fine-tuning update. Pass <c>--dtype fp32</c> to avoid that rounding.
    /// </summary>
    [Note] Export,

    /// <summary>
    /// Your own workload has written a line that starts with <c>note:</c> into its <c>DataInspection.Report</c>. Skein passes the line on.
    /// </summary>
    [Note] WorkloadNote,

    /// <summary>
    /// Some cells of a CSV output look like formulas. Skein has put an apostrophe before them, so that a spreadsheet does not run them. To
    /// keep the cells unchanged, write a <c>.parquet</c> or <c>.jsonl</c> file instead.
    /// </summary>
    [Note] EscapedCells,

    // Warnings that the score may mislead

    /// <summary>
    /// One column, or a combination of columns, predicts the target almost perfectly. Such a column is often filled in only after the
    /// outcome is known, and the model then fails on new data. If the column is unknown at the time of prediction, leave it out with
    /// <c>--ignore</c>.
    /// </summary>
    [Warning] TargetLeakage,

    /// <summary>
    /// Related samples, such as those of one customer or patient, are in both the training data and the held-out data, and this job cannot
    /// split them again by itself. The metrics are therefore too good for new customers or patients. Pass <c>--group-column</c> to keep
    /// each group on one side. In a federated simulation, the warning can also mean that a group is divided among clients. Use fewer
    /// clients then, or a <c>--partition</c> that keeps groups whole.
    /// </summary>
    [Warning] GroupLeakage,

    /// <summary>
    /// The scored rows are not later than the training rows, so the metrics are too good for future data. If you pass <c>--test-data</c>,
    /// it should be later than the training data. Otherwise this job cannot split by time by itself, so pass <c>--time-column</c>.
    /// </summary>
    [Warning] TimeLeakage,

    /// <summary>
    /// Some sites of a federation have found groups or a drift in their rows, so the pooled metrics of their random splits are too good,
    /// and the verdict claims no win. The coordinator learns only the number of such sites. Their own warnings name the option to pass.
    /// </summary>
    [Warning] SiteLeakage,

    /// <summary>
    /// Held-out samples have copies or near-copies in the training data, so the metrics may be too good. Remove the copies, or pass
    /// <c>--group-column</c> with a column that names their source. If <c>--test-data</c> repeats only some training inputs, the result's
    /// <c>unseen_test_metrics</c> scores its other rows.
    /// </summary>
    [Warning] DuplicateLeakage,

    /// <summary>
    /// The evaluated model, or the model of <c>--init-from</c>, may have been trained on the rows that are scored now. The metrics are then
    /// too good. Score newer data: pass it to <c>skein evaluate</c>, or as <c>--test-data</c> when you train.
    /// </summary>
    [Warning] AlreadyTrained,

    /// <summary>
    /// Too few rows, groups, boxes or time steps were scored, so the metrics are unreliable. Add data, or pass <c>--folds 5</c> to
    /// cross-validate a table. For an anomaly detector, the false-alarm rate may be far from the one that you asked for. In a federation,
    /// the warning can also mean that the model has no prediction intervals, because the validation rows have fewer groups than the
    /// schema's <c>min_count</c>.
    /// </summary>
    [Warning] FewHeldOut,

    // Warnings about the data

    /// <summary>
    /// A class has only one training sample or none, so the model cannot learn it. Add samples, or merge the class with another. In a
    /// federation, the warning can also mean that fewer rows or groups than the schema's <c>min_count</c> have the class. The model and its
    /// report then reveal that the class occurs, so merge it before you pass them on.
    /// </summary>
    [Warning] RareClass,

    /// <summary>
    /// Skein could not mix the rows of a large table among the workers, because a worker's disk has no room for them. If the table is
    /// sorted, that harms local SGD, gossip and gradient compression. Free some disk space, move the cache with <c>SKEIN_DATA_CACHE</c>, or
    /// shuffle the table.
    /// </summary>
    [Warning] UnmixedRows,

    /// <summary>
    /// The labels look like a mistake. Two labels may be spellings of the same class, a class may have the name of a split such as
    /// <c>train</c>, or the masks may be inverted. Correct the labels or the folders. If a mask's largest class is the background, name it
    /// <c>background</c> in <c>dataset.json</c>.
    /// </summary>
    [Warning] SuspectLabels,

    /// <summary>
    /// Some scored rows or boxes have labels that the model was not trained on, so they count as wrong. Check their spelling, or add those
    /// classes to the training data.
    /// </summary>
    [Warning] UnknownLabels,

    /// <summary>
    /// Some rows or images have no label or annotation. An image without annotations counts as having no objects, so remove any image that
    /// is not labeled yet. Rows without a label are left out of an anomaly detector's metrics.
    /// </summary>
    [Warning] MissingLabels,

    /// <summary>
    /// The target has extreme outliers, which can dominate the training and the metrics. If they are errors or placeholders, remove their
    /// rows. The warning also appears for values that the model cannot predict. If the values differ only after their seventh digit,
    /// subtract a constant from them. If the initial model cannot predict negative values, train without <c>--init-from</c>.
    /// </summary>
    [Warning] TargetRange,

    /// <summary>
    /// Some images have little contrast within the model's pixel range. That is expected of blank images, and of a narrow window that you
    /// chose, so only you can judge it. Otherwise convert them to the units of the training images, or train with another
    /// <c>--pixel-range</c>. A site whose images are nearly uniform should export them with their full range.
    /// </summary>
    [Warning] ImageRange,

    /// <summary>
    /// The shape or spacing of some images may not suit the model. If a series lacks a plausible pixel spacing, export it with its true
    /// spacing. If it has unevenly spaced slices, check that it is one acquisition. If the model shrinks or stretches an image, or does not
    /// turn it upright, train a new model on such images.
    /// </summary>
    [Warning] ImageGeometry,

    /// <summary>
    /// At the chosen image size, typical objects have so few pixels that the model will miss many. Raise <c>--image-size</c>.
    /// </summary>
    [Warning] SmallObjects,

    /// <summary>
    /// Some texts are longer than the model's context, so the model sees only a part of them. Raise <c>--context</c>, or shorten the texts.
    /// For a GGUF export, the warning means that the file has a shorter context than the model, because llama.cpp ignores the model's
    /// sliding window.
    /// </summary>
    [Warning] Truncated,

    /// <summary>
    /// A part of the examples may not be learned as you intend. If the chat template leaves out fields such as reasoning, pass another
    /// template with <c>--chat-template</c>. If a column is unused, put its content into the prompt. If a text file holds a table, change
    /// its extension.
    /// </summary>
    [Warning] UnusedContent,

    /// <summary>
    /// The model will see other tokens in use than in training, or cannot learn some tokens. If the prompt's last token merges with the
    /// answer's first, end the prompt with a line break. If the model cannot learn to stop, set <c>eos_token</c> in
    /// <c>tokenizer_config.json</c>. The tokenizer may also lack some characters of the data. For a GGUF export, the message says where
    /// llama.cpp tokenizes differently, and how to write prompts for it.
    /// </summary>
    [Warning] Tokenization,

    /// <summary>
    /// Some prompts are empty, or longer than the model's context, so they get no answer. Fill in or shorten those prompts.
    /// </summary>
    [Warning] UnansweredPrompts,

    // Warnings about the model

    /// <summary>
    /// <c>--time-limit</c> left <c>--model auto</c> no time to try some of its candidates. A longer limit may give a better model.
    /// </summary>
    [Warning] TimeLimit,

    /// <summary>
    /// Boosting ended early, because another round would have made the trees too large for a checkpoint. Use smaller trees or a higher
    /// learning rate, with <c>--tree-option num_leaves=N</c> or <c>--tree-option learning_rate=R</c>.
    /// </summary>
    [Warning] StoppedAtSizeLimit,

    /// <summary>
    /// The new model is no better on the held-out data than the one that it started from: that of <c>--init-from</c>, or a language model's
    /// base. Keep the earlier model, or retrain with more data. If the loss rose, fine-tune with the lower <c>--learning-rate</c> that the
    /// message gives.
    /// </summary>
    [Warning] WorseThanInitial,

    /// <summary>
    /// The training loss rose and stayed high, so the saved model is probably poor. The message gives a lower <c>--learning-rate</c>, or
    /// the options to change. See <see href="../operate/troubleshooting.md">Troubleshooting</see>.
    /// </summary>
    [Warning] DivergingLoss,

    /// <summary>
    /// The model is hardly better than guessing. One run rarely shows why, so the message says what to try next, such as a run without your
    /// <c>--optimizer</c>. If the defaults do no better, check that the inputs can predict the target.
    /// </summary>
    [Warning(IsPublishable = true)] AtChance,

    /// <summary>
    /// The model misses nearly all positive rows, masks or objects in the held-out data, or in a federation all of a common class. If it
    /// ranks the rows well, lower <c>--threshold</c>. If its loss was still falling, train for longer. Otherwise, check the labels.
    /// </summary>
    [Warning(IsPublishable = true)] FindsNothing,

    /// <summary>
    /// The clients of a federation have so few rows that the classic recipe will learn little. Start a new run that gets the
    /// <see href="../federate/simulate.md">recipe for small devices</see>. The message says whether to remove an option or to pass
    /// <c>--device-samples</c>.
    /// </summary>
    [Warning] SmallDevices,

    /// <summary>
    /// Your own workload has written a line that starts with <c>warning:</c> into its <c>DataInspection.Report</c>. Skein passes the line
    /// on.
    /// </summary>
    [Warning] WorkloadWarning,

    /// <summary>
    /// This anomaly detector's threshold was not measured on data, but assumes that the data is Gaussian. That happens for a coordinator's
    /// model and for a checkpoint. Use a device's copy of the model or the finished run, or rely only on the anomaly scores.
    /// </summary>
    [Warning(IsPublishable = true)] AssumedThreshold,

    /// <summary>
    /// The job needs more memory than is free now, so the system may swap or kill it. Close other programs, or see
    /// <see href="../operate/troubleshooting.md">Troubleshooting</see> for the options that save memory. The warning also appears when a
    /// lack of memory makes Skein score the model on the CPU, or skip scoring the initial model. You can score that model later with
    /// <c>skein evaluate</c>.
    /// </summary>
    [Warning] LowMemory,

    /// <summary>
    /// <c>--model auto</c> has left the trees out of its blend, because a worker cannot load LightGBM. Run <c>skein doctor</c> on that
    /// machine, which says what to install.
    /// </summary>
    [Warning] MissingLibrary,

    // Warnings about a federation

    /// <summary>
    /// Another round had a clearly lower test loss than the round whose model was saved. If the last round was saved, lower
    /// <c>--rounds</c>. If validation chose the round, check whether the validation rows are too few, or unlike the test rows.
    /// </summary>
    [Warning] WorseRound,

    /// <summary>
    /// A site missed rounds, or the training or a score ended without it. To wait for all sites, pass their number as <c>--clients</c>,
    /// and no lower <c>--min-clients</c>. If trees ended early, restart the server and the sites to resume them. Even under secure
    /// aggregation, the sums of trees with and without a site reveal that site's histograms. See the
    /// <see href="../federate/coordinate.md">coordinator's guide</see>.
    /// </summary>
    [Warning] AbsentSite,

    /// <summary>
    /// The coordinator's schema has a column as an input, but this site ignores that column or groups by it. The site therefore trains as
    /// if the column were empty. Ask the coordinator to remove the column from the schema, or leave it empty when you predict.
    /// </summary>
    [Warning] WithheldColumn,

    /// <summary>
    /// This site's columns or labels differ from those of the other sites. For example, a column is empty or has another unit, or the
    /// shared model is worse than chance here. Check that the site exports its units, codes and classes as the schema describes them. See
    /// the <see href="../federate/join.md">guide for sites</see>.
    /// </summary>
    [Warning] SiteDifference,

    /// <summary>
    /// The training in the coordinator's <c>--state</c> had already finished, so this is its earlier result. Sites that connect only fetch
    /// the model, and one with other rows is refused. To train on today's data, start the server with <c>--new-run</c>.
    /// </summary>
    [Warning(IsPublishable = true)] FinishedFederation,

    /// <summary>
    /// Too few devices delivered an update in some of the coordinator's rounds. Such a round leaves the model unchanged. Under differential
    /// privacy and with <c>--weights</c>, it still counts towards <c>--rounds</c> and epsilon. Select more devices than a round needs with
    /// <c>--over-selection</c>, or raise <c>--round-time</c>.
    /// </summary>
    [Warning(IsPublishable = true)] FailedRounds,

    /// <summary>
    /// The coordinator has not published its final model, usually because that model scores worse than the published one. The devices keep
    /// the published model. To replace it anyway, restart the server with <c>--always-publish</c> and without <c>--new-run</c>.
    /// </summary>
    [Warning(IsPublishable = true)] WithheldModel,

    // Warnings about the data

    /// <summary>
    /// Two users or items spell the same number differently, such as <c>1002</c> and <c>1002.0</c>. Skein counts them as different
    /// identifiers. If they are the same, write them alike in all of the data.
    /// </summary>
    [Warning] SuspectIdentifiers,

    /// <summary>
    /// A photo has an EXIF rotation, and its boxes fit both the stored image and the upright one. The boxes may therefore be misplaced.
    /// Check them with <c>skein report</c>, or save the images as your annotation tool showed them. If the message blames the
    /// resumed run, start a new one.
    /// </summary>
    [Warning] AssumedOrientation,

    /// <summary>
    /// <c>--augment flip</c> mirrors images and keeps their labels, but some class names suggest a direction, such as left and right.
    /// Mirroring would turn one such class into another. Pass <c>--augment shift</c> instead.
    /// </summary>
    [Warning] MirroredClasses,

    /// <summary>
    /// The training images lack a class that the initial detector knows, so the new model will forget that class. Add images of the class
    /// from the earlier data.
    /// </summary>
    [Warning] ForgottenClasses,

    /// <summary>
    /// A few rows hold nearly all of the weight in <c>--weight-column</c>, so the other rows hardly count. Correct or cap the largest
    /// weights.
    /// </summary>
    [Warning] UnevenWeights,

    /// <summary>
    /// A recommender's <c>--target</c> looks like a rating, but Skein uses it as a weight. Even the lowest rating therefore counts as
    /// liking the item. Set bad ratings to 0, which only marks an item as seen. To predict the ratings themselves, use
    /// <c>--task regression</c>.
    /// </summary>
    [Warning] RatingsAsWeights,

    /// <summary>
    /// The workers' data differs so much that their batch norm statistics disagree, and Skein could not synchronize the layers. The saved
    /// model may therefore predict badly. Run the layers with <c>call</c> instead of <c>forward</c>, or shuffle the samples across the
    /// workers.
    /// </summary>
    [Warning] UnlikeWorkers,

    // Warnings about the running job

    /// <summary>
    /// The machine has one GPU, and several workers share it. That suits a test, but is no faster than a single worker. Pass
    /// <c>--workers auto</c> to start one worker for each GPU.
    /// </summary>
    [Warning(IsOperational = true)] SharedGpu,

    /// <summary>
    /// The GPUs that a submitted job requests do not match its workers, so GPUs will be idle, shared or missing. Give <c>skein submit</c>
    /// the same number for <c>--gpus</c> and <c>-n</c>, and give <c>skein train</c> the option <c>--device cuda</c>.
    /// </summary>
    [Warning(IsOperational = true)] GpuRequest,

    /// <summary>
    /// The GPU is too old to compute in bfloat16, and only emulates it. That is slow, and needs more memory for attention. Pass the
    /// <c>--precision</c> that the message suggests.
    /// </summary>
    [Warning(IsOperational = true)] EmulatedPrecision,

    /// <summary>
    /// Skein could not write to the cache or the run directory, or the job's results are not in one safe place. Check the free space, the
    /// permissions and the connection to any bucket. If an upload failed, the message names the local folder that has the model. If an
    /// output's parts are on several hosts, collect them. The warning also appears when the base model's files have changed during a LoRA
    /// run, so that the saved model has rounded frozen weights.
    /// </summary>
    [Warning(IsOperational = true)] Storage,

    /// <summary>
    /// Something is wrong with a checkpoint. It could not be written, was skipped on resuming, or does not match the job. Check the free
    /// disk space, and run <c>skein checkpoint verify</c> on the run. If the hosts share no checkpoint folder, pass a
    /// <c>--checkpoint-dir</c> that all of them can reach. After a failure, the warning says which step is saved, if any, and which steps
    /// are lost. Continue from a saved step with <c>--resume</c>.
    /// </summary>
    [Warning(IsOperational = true)] Checkpoint,

    /// <summary>
    /// A resumed or repeated run differs from the original one. Its default precision, its base model or its data has changed. To keep the
    /// earlier settings, pass them again, or restore the base model's files. If a <c>job.json</c> now trains on much more or less data,
    /// remove its <c>resolved</c> and <c>model</c> entries, so that Skein chooses new defaults.
    /// </summary>
    [Warning(IsOperational = true)] ChangedSettings,

    /// <summary>
    /// <c>skein tune</c> has resumed a study of an earlier release, whose trials may not be comparable. If the message names a problem with
    /// the options, start a new study without it. If it says that the study has no checksum of the data, start a new study only if the data
    /// has changed.
    /// </summary>
    [Warning(IsOperational = true)] ResumedStudy,

    /// <summary>
    /// A worker failed, and the job continued without it or with a replacement. You need not act. If it happens often, run
    /// <c>skein diagnose</c> on the run to find the cause.
    /// </summary>
    [Warning(IsOperational = true)] WorkerLost,

    /// <summary>
    /// No rank has made progress for the time that <c>--hang-after</c> allows. Run <c>skein diagnose</c> on the run to see where each rank
    /// waits. If a step can really take that long, raise <c>--hang-after</c>.
    /// </summary>
    [Warning(IsOperational = true)] NoProgress,

    /// <summary>
    /// Too few updates arrived in a round of a federated simulation, so the round left the model unchanged. If that happens often, raise
    /// <c>--fraction</c> or <c>--over-selection</c>, or lower <c>--dropout</c>.
    /// </summary>
    [Warning(IsOperational = true)] SkippedRound,

    /// <summary>
    /// Skein's runtime has logged a warning, such as a lost connection. The notice repeats the line that starts with
    /// <c>skein: warning:</c>. For more detail, run the job with <c>SKEIN_LOG_LEVEL=information</c>.
    /// </summary>
    [Warning(IsOperational = true)] RuntimeEvent,

    /// <summary>
    /// The model that Skein has loaded is older than you might expect. The last training in the run directory has failed or is still
    /// running, so the model is that of an earlier run. Wait for that training, or resume it. The warning also appears when the named
    /// checkpoint was deleted, and Skein uses the copy of its model in the cache.
    /// </summary>
    [Warning(IsOperational = true)] PreviousModel,

    // Warnings about options and privacy

    /// <summary>
    /// An option has no effect with this strategy, device or data, or another option replaces it. Remove the option, or change the setting
    /// that the message names. The warning also appears when a prediction cannot use all of its ranks.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] UnusedOption,

    /// <summary>
    /// With <c>fedper</c> or <c>ditto</c>, each site has <see href="../federate/personal.md">personal parameters</see> that the shared
    /// model lacks. With <c>fedper</c>, the shared model's last layers are even untrained. Predict with a site's own model. The message
    /// says where the personal models are, or why they were not saved.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] PersonalModels,

    /// <summary>
    /// A round has so many clients that secure aggregation is slow, because each client exchanges masks with all others. Lower
    /// <c>--fraction</c>, or accept the weaker <c>--threat-model honest-but-curious</c>.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] SlowSecureSum,

    /// <summary>
    /// In a private simulation of your own data, the number of samples is private too. Skein therefore assumes a size for each client,
    /// which may cost accuracy. Pass a public estimate as <c>--device-samples</c>.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] AssumedSampleCount,

    /// <summary>
    /// The run reveals something that epsilon does not cover, and the message names it. A model that continues one without a guarantee
    /// has none either. To hide which clients exist, list them in the schema. If a round might select only one or two
    /// clients, select more for each round. Derive a custom workload's preprocessing from public data only. Do not publish the
    /// coordinator's log or a site's personal model. Epsilon also adds up over several runs, so a site should limit its total with
    /// <c>--max-epsilon</c>.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] OutsideGuarantee,

    /// <summary>
    /// <c>--delta</c> is not below one over the number of protected rows, groups or sites. Such a guarantee would allow publishing some of
    /// their data outright. Choose a much smaller <c>--delta</c>.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] LargeDelta,

    /// <summary>
    /// The privacy noise will probably drown the model, in a simulation or in a stored training. A coordinator begins no such run. The
    /// warning names the options that would help, such as a larger epsilon. To change them, restart the server with <c>--new-run</c>. If
    /// the noise exceeds the range of an update, lower <c>--clip</c>. See the <see href="privacy.md">privacy reference</see>.
    /// </summary>
    [Warning(IsPublishable = true)] LargeNoise,

    /// <summary>
    /// Training ended early, because another round would have exceeded the privacy budget. The model of the completed rounds is saved. To
    /// fit more rounds into the budget, start a new run with more noise. With <c>--target-epsilon</c> alone, Skein chooses the noise for
    /// all <c>--rounds</c>.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] BudgetSpent,

    /// <summary>
    /// <c>skein federated audit</c> found no <c>summary.json</c>, so it could not compare the last round and the model with the privacy
    /// ledger. Audit the run directory after the run has finished.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] UnfinishedRun,

    /// <summary>
    /// The audited run reported too small an epsilon. The version of Skein that wrote it accounted <c>--privacy updates</c> at half its
    /// sensitivity. Use the corrected epsilon from the audit wherever you have quoted the old one.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] UnderstatedEpsilon,

    /// <summary>
    /// Under differential privacy, the result lacks its held-out metrics or its tuned threshold, or the metrics clip large errors. The run
    /// may also have saved its last round instead of its best one. Exact sums over the sites' rows would break the guarantee, and noisy
    /// sums need enough rows. Add data, or allow a larger epsilon in a new run. Each site can score the model on new rows with
    /// <c>skein evaluate</c>, or join the next run with <c>--compare</c>. See the
    /// <see href="../federate/privacy.md">guide to privacy</see>.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] WithheldScore,

    /// <summary>
    /// A classifier was trained with differential privacy, and Skein could not calibrate it. Its scores still rank the rows, but they may
    /// be several times too low or too high as probabilities. To get probabilities, calibrate the scores on labeled data that you may use.
    /// The <see href="../federate/privacy.md#calibrated-probabilities">guide to privacy</see> says which models Skein calibrates.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] UncalibratedScores,

    /// <summary>
    /// The shared model may reveal more about one patient or other group than the schema's <c>min_count</c> or epsilon suggests. If an
    /// earlier release began the training, pass <c>--new-run</c> before you pass a model on. If the model of
    /// <c>--init-from</c> was trained on private data without such a <c>min_count</c>, remove that option. If a <c>--tree-option</c> allows
    /// smaller leaves, raise its value or pass <c>--group-column</c>. If a patient has several images, give each patient a folder, and pass
    /// <c>--group-column subfolder</c>. See the <see href="privacy.md">privacy reference</see>.
    /// </summary>
    [Warning(IsOperational = true, IsPublishable = true)] CountedRows,

    // Warnings about the running job

    /// <summary>
    /// On this many ranks, the chosen <c>--compression</c> sends more bytes than uncompressed training would. The traffic of <c>topk</c>
    /// grows with the number of ranks. Lower its ratio, or use <c>int8</c>, <c>qsgd</c> or <c>powersgd</c>.
    /// </summary>
    [Warning(IsOperational = true)] CostlyCompression,

    // Notes on speed

    /// <summary>
    /// The GPUs exchange their tensors through host memory, which is slower than NCCL. NCCL does not encrypt its traffic, so between hosts
    /// it needs <c>--backend nccl</c>. If NCCL has failed its check instead, run <c>skein doctor --device cuda</c>, and see the
    /// <see href="../scale/gpus.md">guide to GPUs</see>.
    /// </summary>
    [Note] UnusedNccl,

    /// <summary>
    /// One of Skein's fused GPU kernels could not be compiled, or did not match its reference on this GPU. LibTorch's own operators compute
    /// the same result more slowly. If NVRTC is missing, install a CUDA build of LibTorch that has it; see the
    /// <see href="../scale/gpus.md#fused-kernels">guide to GPUs</see>.
    /// </summary>
    [Note(IsOperational = true)] UnusedKernel,
}
