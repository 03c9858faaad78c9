//! The model of groups without members: a map from partitions to committed offsets.

use super::Auditor;
use crate::streams::history::{Fact, Offsets, TopicPartition};
use crate::streams::requests::*;
use api_types::Call;
use api_types::operations::{DeleteGroup, ResetGroup, ShowGroup};
use api_types::params::{FORWARD, GROUP};
use api_types::streams::{ResetRequest, ResetTo};
use kafka::apis::{OFFSET_COMMIT, OFFSET_FETCH};
use kafka::wire::Wire;
use rand::RngExt;
use scenarios::Checker;
use stream::ErrorCode::*;

/// Groups that auditors use at a time.
const GROUPS: usize = 3;
/// Partitions that no topic has.
const ABSENT: [i32; 2] = [-1, 1_000];

impl Auditor {
    /// Compares all groups with their models, for the last time. None after a transient error.
    pub async fn check_groups(&mut self) -> Option<()> {
        self.checker = Checker::GroupOffsets;
        let groups = self.recorder.edit().groups.clone();
        for (name, model) in groups {
            let address = self.client.coordinator(0, &name).await?;
            self.compare_offsets(&address, &name, &model, &[]).await?;
            self.recorder.edit().groups.remove(&name);
        }
        Some(())
    }

    pub(super) async fn change_offsets(&mut self) -> Option<()> {
        self.checker = Checker::GroupOffsets;
        let (places, turn) = (self.draw_places(4)?, self.rng.random_range(0..GROUPS));
        for place in &places {
            self.client.leader(place).await?;
        }
        let known = self.recorder.edit().groups.keys().nth(turn).cloned();
        let name = known.clone().unwrap_or_else(|| self.new_name());
        let address = self.client.coordinator(0, &name).await?;
        // Another auditor may have taken it meanwhile.
        let mut model = match known {
            Some(_) => self.recorder.edit().groups.remove(&name)?,
            None => Offsets::new(),
        };
        if self
            .compare_offsets(&address, &name, &model, &places)
            .await
            .is_some()
        {
            self.write_offsets(&address, &name, &mut model, &places)
                .await?;
            match self.rng.random_range(0..4) {
                0 if !model.is_empty() => self.describe_offsets(&address, &name, &model).await,
                _ => self.compare_offsets(&address, &name, &model, &[]).await,
            };
        }
        self.recorder.edit().groups.insert(name, model);
        Some(())
    }

    async fn write_offsets(
        &mut self,
        address: &str,
        name: &str,
        model: &mut Offsets,
        places: &[TopicPartition],
    ) -> Option<()> {
        let known = Vec::from_iter(model.keys().cloned());
        match self.rng.random_range(0..12) {
            0 | 1 if !known.is_empty() => {
                let place = self.pick(&known);
                model.remove(&place);
                self.ask(address, &delete_offset(name, &place)).await?;
            }
            2 if !known.is_empty() => {
                model.clear();
                let request = message!(DeleteGroupsRequest, groups_names: vec![name.into()]);
                if self.rng.random() {
                    self.ask(address, &request).await?;
                } else {
                    self.http(address, Call::<DeleteGroup>::new().with(&GROUP, name))
                        .await?;
                }
                self.expect(address, &request, GroupIdNotFound).await?;
            }
            3 | 4 => self.reset(address, name, model, &places[0]).await?,
            _ => self.commit(address, name, model, places).await?,
        }
        Some(())
    }

    /// The invalid offsets of a request must not affect the valid ones.
    async fn commit(
        &mut self,
        address: &str,
        name: &str,
        model: &mut Offsets,
        places: &[TopicPartition],
    ) -> Option<()> {
        let mut request = message!(OffsetCommitRequest, group_id: name.into());
        let (mut codes, mut unique) = (Vec::new(), None);
        let (mut places, at) = (places.to_vec(), self.rng.random_range(0..places.len()));
        if self.rng.random_bool(0.3) {
            let absent = TopicPartition::new(&places[at].topic, self.pick(&ABSENT));
            places.insert(at + self.pick(&[0_usize, 1]), absent);
        }
        for place in places {
            let first = TopicPartition::new(&place.topic, 0);
            let (topic_id, text) = (self.client.topic_id(&first), self.new_name() + ".");
            let (offset, epoch) = (self.rng.random_range(0..30), self.rng.random_range(-1..3));
            let (metadata, code) = match self.rng.random_range(0..16) {
                _ if ABSENT.contains(&place.partition) => (None, Some(UnknownTopicOrPartition)),
                0 => (Some(format!("{text:4097}")), Some(OffsetMetadataTooLarge)),
                2 => (Some(format!("{text:4096}")), None),
                3..6 => (None, None),
                _ => (Some(unique.insert(text).clone()), None),
            };
            if code.is_none() {
                let epoch = if self.client.version(OFFSET_COMMIT) < 6 {
                    -1
                } else {
                    epoch
                };
                model.insert(
                    place.clone(),
                    (offset, epoch, metadata.clone().unwrap_or_default()),
                );
            }
            let offset = message!(CommitPartition, committed_offset: offset,
                committed_leader_epoch: epoch, committed_metadata: metadata);
            request
                .topics
                .push(commit_topic((&place, topic_id), offset));
            codes.push(code);
        }
        merge_topics(&mut request.topics, |topic| {
            (&topic.name, &mut topic.partitions)
        });
        let response = self.client.call(address, &request).await.ok()?;
        let got = Vec::from_iter(
            response
                .topics
                .into_iter()
                .flat_map(|topic| topic.partitions),
        );
        for (at, code) in codes.into_iter().enumerate() {
            self.same_code(&request, got[at].error_code, code)?;
        }
        if let Some(text) = unique {
            self.recorder
                .require_durable(self.checker, &text, text.as_bytes());
        }
        Some(())
    }

    async fn reset(
        &mut self,
        address: &str,
        name: &str,
        model: &mut Offsets,
        place: &TopicPartition,
    ) -> Option<()> {
        // The client does not learn which leader the coordinator has asked.
        let (wanted, unknown) = (self.draw_offset(place), self.new_name());
        let observe = self.recorder.observer(&unknown);
        let request = ResetRequest {
            to: self.pick(&[
                ResetTo::Start,
                ResetTo::End,
                ResetTo::Offset(wanted),
                ResetTo::Offset(1 << 40),
            ]),
            topic: Some(place.topic.clone()),
            partitions: vec![place.partition as u32],
            dry_run: self.rng.random_bool(0.3),
        };
        let call = Call::<ResetGroup>::new().with(&GROUP, name).body(&request);
        let got = self.http(address, call).await?.offsets;
        let before = got
            .iter()
            .map(|got| (&got.topic, got.partition as i32, got.before));
        let expected = (
            &place.topic,
            place.partition,
            model.get(place).map(|known| known.0),
        );
        self.same("ResetGroup", before.collect(), vec![expected])?;
        let offset = got[0].offset;
        observe(
            place,
            match request.to {
                ResetTo::Start => Fact::Start(offset),
                ResetTo::Offset(wanted) if offset > wanted => Fact::Start(offset),
                _ => Fact::Written(offset),
            },
        );
        if !request.dry_run {
            model.insert(place.clone(), (offset, -1, String::new()));
        }
        Some(())
    }

    /// Fetches the offsets of `places`, or all for none.
    async fn compare_offsets(
        &mut self,
        address: &str,
        name: &str,
        model: &Offsets,
        places: &[TopicPartition],
    ) -> Option<()> {
        if places.is_empty() {
            self.client.require(OFFSET_FETCH, 2..=9);
        }
        let targets = Vec::from_iter(
            places
                .iter()
                .map(|place| (place, self.client.topic_id(place))),
        );
        let mut request = fetch_offsets(name, &targets);
        request.require_stable = self.rng.random();
        for topics in [&mut request.topics, &mut request.groups[0].topics]
            .into_iter()
            .flatten()
        {
            merge_topics(topics, |topic| (&topic.name, &mut topic.partition_indexes));
        }
        request
            .groups
            .insert(0, message!(OffsetFetchGroup, group_id: "unused".into()));
        let mut response = self.client.call(address, &request).await.ok()?;
        response.groups.retain(|group| group.group_id == name);
        self.same_code(&request, response.error_code(), None)?;
        let has_epochs = self.client.version(OFFSET_FETCH) >= 5;
        let all = model.keys().filter(|_| places.is_empty());
        let expected = all.chain(places).map(|place| {
            let (offset, epoch, metadata) =
                model.get(place).cloned().unwrap_or((-1, -1, String::new()));
            CommittedPartition {
                partition_index: place.partition,
                committed_offset: offset,
                committed_leader_epoch: if has_epochs { epoch } else { -1 },
                metadata: Some(metadata),
                error_code: 0,
            }
        });
        let got = offsets_in(response)
            .into_iter()
            .flat_map(|topic| topic.partitions);
        self.same(
            &format!("the offsets of {name}"),
            Vec::from_iter(got),
            expected.collect(),
        );
        Some(())
    }

    async fn describe_offsets(&mut self, address: &str, name: &str, model: &Offsets) -> Option<()> {
        let request = message!(DescribeGroupsRequest, groups: vec![name.into()]);
        let got = self.ask(address, &request).await?.groups;
        let expected = message!(DescribedGroup, group_id: name.into(), group_state: "Empty".into(),
            protocol_type: "consumer".into());
        self.same("DescribeGroups", got, vec![expected]);
        let call = Call::<ShowGroup>::new()
            .with(&GROUP, name)
            .with(&FORWARD, true);
        let any = self.client.next_broker();
        let got = self.http(&any, call).await?;
        let lags = got
            .offsets
            .iter()
            .map(|got| Some((got.end_offset? - got.offset?).max(0)));
        self.same("the lag", got.lag, lags.sum());
        let got = got
            .offsets
            .iter()
            .map(|got| (&got.topic, got.partition as i32, got.offset));
        let expected = model
            .iter()
            .map(|(place, known)| (&place.topic, place.partition, Some(known.0)));
        self.same("ShowGroup", Vec::from_iter(got), expected.collect())
    }
}
